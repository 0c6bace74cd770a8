package nfs

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nfs3"
)

// Resize implements storage.Resizer. QEMU enlarges the file of an image that it has open by itself.
func (d *Direct) Resize(ctx context.Context, volid string, size int64, open bool) error {
	at, v, err := d.layout.Disk(volid)
	if err != nil {
		return err
	}
	if storage.IsBase(volid) {
		return model.Invalidf("size", "%s is a read-only template volume: clone it and resize the clone's disk", volid)
	}
	if size > storage.MaxSize {
		return storage.BadSize(size)
	}
	size = storage.RoundUp(size, sizeUnit)
	err = d.with(ctx, func(f *nfs3.FS) error {
		return cmp.Or(d.look(ctx, f, at, &v), d.sound(ctx, f, volid, at, v.Format))
	})
	if err == nil && size < v.Size {
		err = model.Invalidf("size", "%s is already %s, and shrinking a disk is not supported: it would truncate the file system", volid, units.FormatBytes(v.Size))
	}
	if err == nil {
		err = d.fits(ctx, min(size-v.Size, storage.ThinNeed(size)))
	}
	if err != nil || open || size == v.Size {
		return err
	}
	return d.qemuImg(ctx, nil, "resize", "-q", "-f", string(v.Format), d.url(at), strconv.FormatInt(size, 10))
}

// MakeBase implements storage.Cloner.
func (d *Direct) MakeBase(ctx context.Context, volid string) (storage.Volume, error) {
	at, v, err := d.layout.Disk(volid)
	if err != nil {
		return v, err
	}
	to := path.Join(path.Dir(at), "base-"+strings.TrimPrefix(strings.TrimPrefix(path.Base(at), "base-"), "vm-"))
	v.ID = strings.TrimSuffix(volid, path.Base(at)) + path.Base(to)
	if _, err := d.Snapshots(ctx, volid); !errors.Is(err, storage.ErrNotFound) {
		if err := d.withoutSnapshots(ctx, volid); err != nil {
			return v, err
		}
	}
	return v, d.with(ctx, func(f *nfs3.FS) error {
		if at != to {
			if err := d.toBase(ctx, f, volid, at, to); err != nil {
				return err
			}
		}
		if err := f.Chmod(ctx, on(to), 0o444); err != nil {
			return d.explain(v.ID, err)
		}
		return d.look(ctx, f, to, &v)
	})
}

func (d *Direct) withoutSnapshots(ctx context.Context, volid string) error {
	snaps, err := d.Snapshots(ctx, volid)
	if err == nil && len(snaps) > 0 {
		err = model.Invalidf("template", "%s has snapshots (%s): delete them first", volid, strings.Join(snaps, ", "))
	}
	return err
}

// toBase gives an image its name as a base. It does nothing if that was done before, and goes on where it was cut short.
func (d *Direct) toBase(ctx context.Context, f *nfs3.FS, volid, at, to string) error {
	old, err := f.Stat(ctx, on(at))
	if errors.Is(err, fs.ErrNotExist) {
		_, err := f.Stat(ctx, on(to))
		return d.explain(volid, err)
	}
	if err == nil {
		err = f.Link(ctx, on(at), on(to))
	}
	if errors.Is(err, fs.ErrExist) {
		var now nfs3.Info
		if now, err = f.Stat(ctx, on(to)); err == nil && now.ID != old.ID {
			return model.Errorf(storage.ErrExists, "cannot convert volume %s to a template volume: %s already exists", volid, path.Base(to))
		}
	}
	if err == nil {
		err = f.Remove(ctx, on(at))
	}
	return d.explain(volid, err)
}

// Clone implements storage.Cloner.
func (d *Direct) Clone(ctx context.Context, volid string, a storage.Allocation) (v storage.Volume, err error) {
	base, v, err := d.layout.Disk(volid)
	if err != nil {
		return v, err
	}
	if !storage.IsBase(volid) {
		return v, model.Invalidf("full", "%s is not a template volume, so a linked clone is not possible: create a full clone, or convert the guest to a template first", volid)
	}
	a.Format = cmp.Or(a.Format, storage.QCOW2)
	if a.Format != storage.QCOW2 {
		return v, model.Invalidf("format", "a linked clone on storage %s must be qcow2: omit the format, or create a full clone", d.cfg.Name)
	}
	if a, err = d.layout.Wanted(a); err != nil {
		return v, err
	}
	err = d.with(ctx, func(f *nfs3.FS) error {
		return cmp.Or(d.look(ctx, f, base, &v), d.sound(ctx, f, volid, base, v.Format))
	})
	if err == nil && a.Size != 0 && a.Size < v.Size {
		err = model.Invalidf("size", "%s is %s, larger than the requested size of %s", volid, units.FormatBytes(v.Size), units.FormatBytes(a.Size))
	}
	if err != nil {
		return v, err
	}
	above := d.bases() + strings.TrimPrefix(on(base), "/images/")
	clone, err := d.make(ctx, a, func(part string) error {
		return d.qemuImg(ctx, nil, "create", "-q", "-f", "qcow2", "-u", "-F", string(v.Format), "-b", above, d.url(part), strconv.FormatInt(max(a.Size, v.Size), 10))
	})
	if err != nil {
		return clone, err
	}
	// Whoever deletes the base takes its name away before he looks for clones, so one of the two sees the other.
	err = d.with(ctx, func(f *nfs3.FS) error {
		_, err := f.Stat(ctx, on(base))
		return d.explain(volid, err)
	})
	if err != nil {
		at, _, _ := d.layout.Place(clone.ID)
		d.discard(ctx, path.Dir(at), at)
		return storage.Volume{}, err
	}
	return clone, nil
}

// Source implements storage.Copier.
func (d *Direct) Source(ctx context.Context, volid, snapshot string) (src storage.Source, release func(), err error) {
	at, v, err := d.layout.Opened(volid)
	if err != nil {
		return src, nil, err
	}
	if snapshot != "" {
		have, err := d.Snapshots(ctx, volid)
		if err != nil {
			return src, nil, err
		}
		if !slices.Contains(have, snapshot) {
			return src, nil, noSnapshot(volid, snapshot)
		}
	}
	src = storage.Source{Format: v.Format, Snapshot: snapshot}
	if snapshot != "" && v.Format == storage.Raw {
		at, src.Snapshot = snapFile(at, snapshot), ""
	}
	err = d.with(ctx, func(f *nfs3.FS) error {
		return cmp.Or(d.look(ctx, f, at, &v), d.sound(ctx, f, volid, at, v.Format))
	})
	src.File, src.Size, src.Used = d.url(at), v.Size, v.Used
	return src, func() {}, err
}
