package provision

import (
	"context"
	"path"

	"sauh.dev/sauh/internal/agent/state"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// isRawDisk reports whether the source of an import is a guest's volume in raw format.
func isRawDisk(source string) bool {
	_, isVolume := state.VolumeStorage(source)
	_, owned := pveconf.OwnerOf(source)
	ext := path.Ext(storage.BaseName(source))
	return isVolume && owned && !storage.IsForAll(source) && (ext == "" || ext == ".raw")
}

// importImage fills a new volume from its image. A raw guest disk is copied without looking at it, because a guest may
// have written an archive or another image to it.
func (c *Creator) importImage(ctx context.Context, to storage.Driver, v newVolume) (storage.Volume, error) {
	if v.rawDisk == "" {
		return to.Import(ctx, v.alloc, v.file)
	}
	name, _ := state.VolumeStorage(v.rawDisk)
	from, err := c.Storages.Driver(name)
	if err != nil {
		return storage.Volume{}, err
	}
	reader, readable := from.(storage.Copier)
	writer, writable := to.(storage.Copier)
	if !readable || !writable {
		return to.Import(ctx, v.alloc, v.file)
	}
	if checker, ok := from.(storage.UseChecker); ok && !storage.IsBase(v.rawDisk) { // linked clones only read a base
		if err := checker.CheckUnused(ctx, v.rawDisk); err != nil {
			return storage.Volume{}, err
		}
	}
	src, release, err := reader.Source(ctx, v.rawDisk, "")
	if err != nil {
		return storage.Volume{}, err
	}
	defer release()
	return writer.Copy(ctx, v.alloc, src)
}
