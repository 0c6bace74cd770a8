package nfs

import (
	"cmp"
	"context"
	"errors"
	"io"
	"path"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/storage/nfs3"
)

// Snapshots work as in package dir: internal for qcow2, and sibling copies for a small raw image such as an EFI disk.

// rawSnapshots lists the snapshots of a raw image, oldest first.
func rawSnapshots(ctx context.Context, f *nfs3.FS, at string) ([]string, error) {
	files, err := readDirIfExists(ctx, f, path.Dir(exportPath(at)))
	slices.SortStableFunc(files, func(a, b nfs3.Info) int { return a.Modified.Compare(b.Modified) })
	var names []string
	for _, i := range files {
		names = append(names, i.Name)
	}
	return storage.SnapshotsAmong(names, path.Base(at)), err
}

// SnapshotMaker implements storage.Snapshotter.
func (d *Direct) SnapshotMaker(ctx context.Context, volid string) (storage.Maker, error) {
	at, v, err := d.layout.PrepareSnapshot(volid)
	switch {
	case err != nil:
		return 0, err
	case v.Format == storage.QCOW2:
		return storage.ByQEMU, nil
	}
	err = d.withConn(ctx, func(f *nfs3.FS) error {
		if err := d.stat(ctx, f, at, &v); err != nil || v.Size <= dir.MaxCopied {
			return err
		}
		return &storage.FormatError{
			VMID: v.VMID, Volume: volid, Why: "storage " + d.cfg.Name + " does not support reflinks",
		}
	})
	return storage.ByDriver, err
}

// Snapshots implements storage.Snapshotter.
func (d *Direct) Snapshots(ctx context.Context, volid string) (names []string, err error) {
	at, v, err := d.layout.ParseDisk(volid)
	if err != nil {
		return nil, err
	}
	err = d.withConn(ctx, func(f *nfs3.FS) error {
		if err := d.checkChain(ctx, f, volid, at, v.Format); err != nil || v.Format == storage.QCOW2 {
			return err
		}
		names, err = rawSnapshots(ctx, f, at)
		return d.storageError(volid, err)
	})
	if err != nil || v.Format != storage.QCOW2 {
		return names, err
	}
	return d.layout.InternalSnapshots(d.url(at), exportPath(at), func(out io.Writer, args ...string) error {
		return d.qemuImg(ctx, out, args...)
	})
}

// Snapshot implements storage.Snapshotter.
func (d *Direct) Snapshot(ctx context.Context, volid, name string) error {
	if err := dir.CheckNewSnapshot(ctx, d, volid, name); err != nil {
		return err
	}
	return d.changeSnapshot(ctx, volid, "-c", name, func(f *nfs3.FS, at string) error {
		return duplicate(ctx, f, at, dir.SnapshotPath(at, name))
	})
}

// DeleteSnapshot implements storage.Snapshotter.
func (d *Direct) DeleteSnapshot(ctx context.Context, volid, name string) error {
	have, err := d.Snapshots(ctx, volid)
	if err = cmp.Or(storage.CheckSnapshot(name), err); err != nil || !slices.Contains(have, name) {
		return err
	}
	return d.changeSnapshot(ctx, volid, "-d", name, func(f *nfs3.FS, at string) error {
		return f.Remove(ctx, exportPath(dir.SnapshotPath(at, name)))
	})
}

// Rollback implements storage.Snapshotter.
func (d *Direct) Rollback(ctx context.Context, volid, name string) error {
	if err := cmp.Or(storage.CheckSnapshot(name), dir.FindSnapshot(ctx, d, volid, name)); err != nil {
		return err
	}
	return d.changeSnapshot(ctx, volid, "-a", name, func(f *nfs3.FS, at string) error {
		return duplicate(ctx, f, dir.SnapshotPath(at, name), at)
	})
}

// changeSnapshot runs `qemu-img snapshot` for a qcow2 image, or calls raw for a raw one.
func (d *Direct) changeSnapshot(
	ctx context.Context, volid, option, name string, raw func(f *nfs3.FS, at string) error,
) error {
	at, v, err := d.layout.ParseDisk(volid)
	if err != nil {
		return err
	}
	err = d.withConn(ctx, func(f *nfs3.FS) error {
		if v.Format != storage.QCOW2 {
			return d.storageError(volid, raw(f, at))
		}
		return d.checkChain(ctx, f, volid, at, v.Format)
	})
	if err != nil || v.Format != storage.QCOW2 {
		return err
	}
	return d.qemuImg(ctx, nil, "snapshot", "-q", option, name, d.url(at))
}

// duplicate atomically creates or replaces the file to with the content of from.
func duplicate(ctx context.Context, f *nfs3.FS, from, to string) error {
	src, err := f.Open(ctx, exportPath(from))
	if err != nil {
		return err
	}
	content, err := io.ReadAll(io.NewSectionReader(src, 0, dir.MaxCopied+1))
	if err != nil {
		return err
	}
	if int64(len(content)) > dir.MaxCopied { // a reflink snapshot; a truncated copy must not replace the disk
		return model.Errorf(storage.ErrUnavailable, "%s is larger than %s, the most that a node can copy without "+
			"mounting the storage: use a node that mounts it, or clone the snapshot", exportPath(from),
			units.FormatBytes(dir.MaxCopied))
	}
	part := path.Join(path.Dir(to), partName())
	if err := f.Create(ctx, exportPath(part), 0o600); err != nil {
		return err
	}
	dst, err := f.Open(ctx, exportPath(part))
	if err == nil {
		_, err = dst.WriteAt(content, 0)
	}
	if err == nil {
		err = f.Rename(ctx, exportPath(part), exportPath(to))
	}
	if err != nil {
		err = errors.Join(err, f.Remove(ctx, exportPath(part)))
	}
	return err
}
