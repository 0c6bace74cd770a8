package dir

import (
	"context"
	"errors"
)

// Recycle turns an unused volume into a partial replica, as [Driver.Seed] would create from it, but without copying.
// The volume and its snapshots are gone afterwards. Errors: storage.ErrNotFound, storage.ErrInUse.
func (d *Driver) Recycle(ctx context.Context, volid string) error {
	path, _, err := d.layout.ParseDisk(volid)
	if err != nil {
		return err
	}
	snapshots, err := d.Snapshots(ctx, volid)
	for _, name := range snapshots {
		err = errors.Join(err, d.DeleteSnapshot(ctx, volid, name))
	}
	if err != nil {
		return err
	}
	return d.callNoResult(ctx, "Recycle", func() error {
		f, err := d.lock(volid, path)
		if err != nil {
			return err
		}
		defer f.Close()
		if err := removeStateFiles(path); err != nil {
			return d.volumeError(volid, err)
		}
		p := partial{file: path, base: noSyncPoint, syncPointID: noSyncPoint}
		return d.volumeError(volid, p.save(path))
	})
}
