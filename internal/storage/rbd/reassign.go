package rbd

import (
	"cmp"
	"context"

	"sauh.dev/sauh/internal/storage"
)

// Reassign implements storage.Reassigner.
func (d *Driver) Reassign(ctx context.Context, volid, to string) error {
	name, err1 := d.imageName(volid)
	next, err2 := d.imageName(to)
	if err := cmp.Or(err1, err2, storage.CheckReassign(volid, to)); err != nil {
		return err
	}
	if err := d.checkUnwatched(ctx, d.image(name, "")); err != nil {
		return err
	}
	_, err := d.rename(ctx, name, next)
	return err
}
