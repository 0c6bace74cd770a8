package zfs

import (
	"cmp"
	"context"

	"sauh.dev/sauh/internal/storage"
)

// Reassign implements storage.Reassigner.
func (d *Driver) Reassign(ctx context.Context, volid, to string) error {
	name, err1 := d.datasetName(volid)
	next, err2 := d.datasetName(to)
	if err := cmp.Or(err1, err2, storage.CheckReassign(volid, to)); err != nil {
		return err
	}
	return d.callNoResult(ctx, func() error {
		if _, err := d.find(ctx, name); err != nil {
			return err
		}
		return d.rename(ctx, name, next)
	})
}
