package rbd

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// CheckWritable implements storage.WriteChecker: it creates a minimal image and removes it. It skips a full pool, on
// which Ceph would block.
func (d *Driver) CheckWritable(ctx context.Context) error {
	if c, err := d.Capacity(ctx); err != nil || c.Available < sizeUnit {
		return err
	}
	spec := d.tempImage().spec()
	_, err := d.rbd(ctx, "create", "--size", inBytes(sizeUnit), spec)
	if err == nil {
		_, err = d.rbd(ctx, "rm", "--no-progress", spec)
	}
	if hasCode(err, eperm) {
		profile := "profile rbd pool=" + d.cfg.Pool
		if d.cfg.Namespace != "" {
			profile += " namespace=" + d.cfg.Namespace
		}
		return model.Errorf(storage.ErrUnavailable,
			"storage %s: Ceph user %s cannot write to pool %s: the capability osd '%s' is missing; grant it with "+
				"`ceph auth caps client.%s mon 'profile rbd' osd '%s' mgr '%s'`",
			d.cfg.Name, d.cfg.User, d.cfg.Pool, profile, d.cfg.User, profile, profile)
	}
	return d.storageError(err)
}
