package provision

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// isGuestDisk reports whether the source of an import is a guest's volume.
func isGuestDisk(source string) bool {
	_, isVolume := state.VolumeStorage(source)
	_, owned := pveconf.OwnerOf(source)
	return isVolume && owned && !storage.IsMedia(source)
}

// importImage fills a new volume from its image. A raw guest disk is copied without format detection, because the guest
// may have written an archive or another image to it.
func (c *Creator) importImage(ctx context.Context, to storage.Driver, v newVolume) (storage.Volume, error) {
	if v.guestDisk == "" {
		return to.Import(ctx, v.alloc, v.file)
	}
	name, _ := state.VolumeStorage(v.guestDisk)
	from, err := c.Storages.Driver(name)
	if err != nil {
		return storage.Volume{}, err
	}
	reader, readable := from.(storage.Copier)
	writer, writable := to.(storage.Copier)
	format, err := from.Lookup(ctx, v.guestDisk)
	if err != nil {
		return storage.Volume{}, err
	}
	if !readable || !writable || format != storage.Raw {
		return to.Import(ctx, v.alloc, v.file)
	}
	if checker, ok := from.(storage.UseChecker); ok && !storage.IsBase(v.guestDisk) { // linked clones only read a base
		if err := checker.CheckUnused(ctx, v.guestDisk); errors.Is(err, storage.ErrInUse) {
			return storage.Volume{}, err
		}
	}
	src, release, err := reader.Source(ctx, v.guestDisk, "")
	if err != nil {
		return storage.Volume{}, err
	}
	defer release()
	return writer.Copy(ctx, v.alloc, src)
}
