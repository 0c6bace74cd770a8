package zfs

import (
	"context"

	"sauh.dev/sauh/internal/storage"
)

// Import implements storage.Driver.
func (d *Driver) Import(ctx context.Context, a storage.Allocation, file string) (storage.Volume, error) {
	if err := d.checkAllocation(a); err != nil {
		return storage.Volume{}, err
	}
	src, err := d.call(ctx, func() (storage.Source, error) {
		if _, err := d.pool(ctx); err != nil {
			return storage.Source{}, err
		}
		src, err := storage.Inspect(ctx, file)
		return src, d.storageError(err)
	})
	if err != nil {
		return storage.Volume{}, err
	}
	return d.Copy(ctx, a, src)
}
