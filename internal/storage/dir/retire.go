package dir

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// Retire turns the disk of a guest that has migrated away into a replica, and records its current content as the sync
// point (replication snapshot) at. It does nothing to a replica. Errors: storage.ErrInUse, storage.ErrNotFound, and
// model.ErrInvalid for a linked clone.
func (d *Driver) Retire(ctx context.Context, volid string, at storage.Mark) error {
	path, v, err := d.layout.ParseDisk(volid)
	if err != nil {
		return err
	}
	return d.withReplica(ctx, volid, func(r replica, _ storage.Format) error {
		if r.isReplica() {
			return nil
		}
		f, err := d.lock(volid, path)
		if err != nil {
			return err
		}
		defer f.Close()
		if err := d.statVolume(path, &v); err != nil {
			return d.volumeError(volid, err)
		}
		if v.Parent != "" {
			return model.Errorf(model.ErrInvalid, "%s is a linked clone", volid)
		}
		if err := f.Sync(); err != nil { // QEMU does not flush with cache=unsafe
			return d.volumeError(volid, err)
		}
		r.dropStray()
		return d.volumeError(volid, r.setSyncPoint(stateReplica, at))
	})
}
