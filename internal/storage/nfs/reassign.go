package nfs

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"path"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nfs3"
)

// Reassign implements storage.Reassigner.
func (d *Driver) Reassign(ctx context.Context, volid, to string) error {
	return d.callMountedNoResult(ctx, func() error { return d.files.Reassign(ctx, volid, to) })
}

// Reassign implements storage.Reassigner.
func (d *Direct) Reassign(ctx context.Context, volid, to string) error {
	at, _, err1 := d.layout.ParseDisk(volid)
	next, _, err2 := d.layout.ParseDisk(to)
	if err := cmp.Or(err1, err2, storage.CheckReassign(volid, to)); err != nil {
		return err
	}
	return d.withConn(ctx, func(f *nfs3.FS) error {
		if _, err := f.Stat(ctx, exportPath(at)); err != nil {
			return d.storageError(volid, err)
		}
		if _, err := f.Stat(ctx, exportPath(next)); err == nil {
			return storage.VolumeExistsError(to)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return d.storageError(to, err)
		}
		if err := mkdirAll(ctx, f, path.Dir(exportPath(next))); err != nil {
			return d.storageError(to, err)
		}
		if err := f.Rename(ctx, exportPath(at), exportPath(next)); err != nil {
			return d.storageError(volid, err)
		}
		_ = f.Rmdir(ctx, path.Dir(exportPath(at))) // succeeds if the previous owner has no other volume
		return nil
	})
}
