package nfs

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"path"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/storage/nfs3"
)

// Resize implements storage.Resizer. QEMU itself enlarges an image that it has open.
func (d *Direct) Resize(ctx context.Context, volid string, size int64, open bool) error {
	at, v, size, err := d.layout.PrepareResize(volid, size)
	if err == nil {
		err = d.statAndCheckChain(ctx, volid, at, &v)
	}
	if err == nil {
		err = dir.CheckGrowth(volid, v.Size, size)
	}
	if err == nil {
		err = d.checkSpace(ctx, min(size-v.Size, storage.MinFreeSpace(size)))
	}
	if err != nil || open || size == v.Size {
		return err
	}
	return d.qemuImg(ctx, nil, dir.ImgArgs("resize", v.Format, d.url(at), size)...)
}

// MakeBase implements storage.Cloner.
func (d *Direct) MakeBase(ctx context.Context, volid string) (storage.Volume, error) {
	at, to, v, err := d.layout.PrepareMakeBase(volid)
	if err != nil {
		return v, err
	}
	if snaps, err := d.Snapshots(ctx, volid); !errors.Is(err, storage.ErrNotFound) {
		if err := cmp.Or(err, dir.CheckNoSnapshots(volid, snaps)); err != nil {
			return v, err
		}
	}
	return v, d.withConn(ctx, func(f *nfs3.FS) error {
		if at != to {
			if err := d.renameToBase(ctx, f, volid, at, to); err != nil {
				return err
			}
		}
		if err := f.Chmod(ctx, exportPath(to), 0o444); err != nil {
			return d.storageError(v.ID, err)
		}
		return d.stat(ctx, f, to, &v)
	})
}

// renameToBase renames an image to its base name. It is idempotent, and completes an interrupted rename.
func (d *Direct) renameToBase(ctx context.Context, f *nfs3.FS, volid, at, to string) error {
	old, err := f.Stat(ctx, exportPath(at))
	if errors.Is(err, fs.ErrNotExist) {
		_, err := f.Stat(ctx, exportPath(to))
		return d.storageError(volid, err)
	}
	if err == nil {
		err = f.Link(ctx, exportPath(at), exportPath(to))
	}
	if errors.Is(err, fs.ErrExist) {
		var now nfs3.Info
		if now, err = f.Stat(ctx, exportPath(to)); err == nil && now.ID != old.ID {
			return model.Errorf(storage.ErrExists, "cannot convert volume %s to a template volume: %s already exists",
				volid, path.Base(to))
		}
	}
	if err == nil {
		err = f.Remove(ctx, exportPath(at))
	}
	return d.storageError(volid, err)
}

// Clone implements storage.Cloner.
func (d *Direct) Clone(ctx context.Context, volid string, a storage.Allocation) (v storage.Volume, err error) {
	base, v, a, err := d.layout.PrepareClone(volid, a)
	if err == nil {
		err = d.statAndCheckChain(ctx, volid, base, &v)
	}
	if err == nil {
		err = dir.CheckCopySize(volid, v.Size, a.Size)
	}
	if err != nil {
		return v, err
	}
	backing := d.backingPrefix() + strings.TrimPrefix(exportPath(base), "/images/")
	clone, err := d.createVolume(ctx, a, func(part string) error {
		options := []string{"-u", "-F", string(v.Format), "-b", backing}
		return d.qemuImg(ctx, nil, dir.ImgArgs("create", a.Format, d.url(part), max(a.Size, v.Size), options...)...)
	})
	if err != nil {
		return clone, err
	}
	// Delete renames the base before it looks for clones, so either it sees this clone or this check fails.
	err = d.withConn(ctx, func(f *nfs3.FS) error {
		_, err := f.Stat(ctx, exportPath(base))
		return d.storageError(volid, err)
	})
	if err != nil {
		at, _, _ := d.layout.Parse(clone.ID)
		d.discard(ctx, path.Dir(at), at)
		return storage.Volume{}, err
	}
	return clone, nil
}

// Source implements storage.Copier.
func (d *Direct) Source(ctx context.Context, volid, snapshot string) (src storage.Source, release func(), err error) {
	at, v, err := d.layout.ParseOpenable(volid)
	if err != nil {
		return src, nil, err
	}
	if snapshot != "" {
		if err := dir.FindSnapshot(ctx, d, volid, snapshot); err != nil {
			return src, nil, err
		}
	}
	src = storage.Source{Format: v.Format, Snapshot: snapshot}
	if snapshot != "" && v.Format == storage.Raw {
		at, src.Snapshot = dir.SnapshotPath(at, snapshot), ""
	}
	err = d.statAndCheckChain(ctx, volid, at, &v)
	src.File, src.Size, src.Used = d.url(at), v.Size, v.Used
	return src, func() {}, err
}
