package lvm

import (
	"cmp"
	"context"

	"sauh.dev/sauh/internal/storage"
)

// Reassign implements storage.Reassigner.
func (d *Driver) Reassign(ctx context.Context, volid, to string) error {
	next, _, err := storage.SplitBlock(d.cfg.Name, to)
	if err := cmp.Or(err, storage.CheckReassign(volid, to)); err != nil {
		return err
	}
	_, err = d.withVolume(ctx, volid, func(g volumeGroup, v logicalVolume) (none struct{}, err error) {
		if g.isTaken(next) {
			return none, storage.VolumeExistsError(to)
		}
		if err := d.checkUnused(v); err != nil {
			return none, err
		}
		return none, d.rename(ctx, v.Name, next)
	})
	return err
}
