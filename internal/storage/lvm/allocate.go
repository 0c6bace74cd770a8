package lvm

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// maxMetadataPercent is the metadata usage, in percent, above which nothing is created in a thin pool. Full metadata
// stops every volume in the pool.
const maxMetadataPercent = 95

// checkAllocation validates an allocation.
func (d *Driver) checkAllocation(a storage.Allocation) error {
	return cmp.Or(storage.CheckContent(d.cfg.Name, d.cfg.Content, d.cfg.ContentOf.For(a)),
		storage.CheckBlock(d.cfg.Name, a))
}

// Allocate implements storage.Driver. A thick volume is zeroed before it gets its name, which takes as long as writing
// it; a thin one may be larger than the free space.
func (d *Driver) Allocate(ctx context.Context, a storage.Allocation) (storage.Volume, error) {
	if err := d.checkAllocation(a); err != nil {
		return storage.Volume{}, err
	}
	if a.Size <= 0 {
		return storage.Volume{}, storage.InvalidSizeError(a.Size)
	}
	return d.call(ctx, func() (storage.Volume, error) {
		if d.cfg.ThinPool == "" {
			return d.allocateThick(ctx, a)
		}
		var size int64
		name, err := d.chooseName(ctx, a, func(g volumeGroup, name string) error {
			size = storage.RoundUp(a.Size, g.extent)
			if err := d.checkSpaceAndEnableZeroing(ctx, g, a.MinFreeSpace()); err != nil {
				return err
			}
			if err := d.checkSpace(g, size); a.Mirrored && err != nil {
				return storage.ExplainMirrorNoSpace(err)
			}
			return d.create(ctx, name, size)
		})
		if err != nil {
			return storage.Volume{}, err
		}
		return d.finish(ctx, name, size)
	})
}

func (d *Driver) allocateThick(ctx context.Context, a storage.Allocation) (storage.Volume, error) {
	g, err := d.readGroup(ctx)
	if err != nil {
		return storage.Volume{}, err
	}
	if a.Name != "" && g.isTaken(a.Name) {
		return storage.Volume{}, model.Errorf(storage.ErrExists, "volume %s already exists", d.id(a.Name))
	}
	size, written := storage.RoundUp(a.Size, g.extent), int64(0)
	if a.Mirrored && a.SkipZeroing {
		written = a.Size
	}
	if err := d.checkSpace(g, size); err != nil {
		if !d.removeStale(ctx, g) {
			return storage.Volume{}, err
		}
		return d.allocateThick(ctx, a)
	}
	return d.createVolume(ctx, a, size, func(part string) error {
		if err := d.create(ctx, part, size); err != nil {
			return err
		}
		return d.zeroFrom(ctx, part, written, size)
	})
}

// finish describes a new volume, or removes it if ctx has ended.
func (d *Driver) finish(ctx context.Context, name string, size int64) (storage.Volume, error) {
	if ctx.Err() != nil {
		return storage.Volume{}, errors.Join(d.storageError(ctx.Err()), d.removeIfExists(ctx, name))
	}
	return d.volume(logicalVolume{Name: name, Size: size, Pool: d.cfg.ThinPool}), nil
}

func (d *Driver) create(ctx context.Context, name string, size int64) error {
	args := []string{"lvcreate", "--yes", "--name", name}
	if d.cfg.ThinPool != "" {
		args = append(args, "--thinpool", d.cfg.ThinPool, "--virtualsize", inBytes(size))
	} else {
		args = append(args, "--wipesignatures", "y", "--zero", "y", "--size", inBytes(size))
	}
	return d.lvm(ctx, append(args, d.cfg.Group)...)
}

func inBytes(size int64) string { return fmt.Sprintf("%db", size) }

// removeStale removes the volumes left by dead processes, and reports whether that freed any space.
func (d *Driver) removeStale(ctx context.Context, g volumeGroup) (freed bool) {
	for _, v := range g.volumes {
		// qemu-img may still use it
		if storage.IsStaleTempName(v.Name) && d.remove(context.WithoutCancel(ctx), v.Name) == nil {
			freed = true
		}
		if d.awaitsWipe(v) {
			go d.wipe(context.WithoutCancel(ctx), v) // returns immediately if a wipe is already running
		}
	}
	return freed
}

func (d *Driver) checkSpace(g volumeGroup, need int64) error {
	if g.metadataPercent > maxMetadataPercent {
		return model.Errorf(storage.ErrNoSpace,
			"storage %s: the thin pool metadata is %.0f %% full: extend it with `lvextend --poolmetadatasize +1G %s`",
			d.cfg.Name, g.metadataPercent, d.fullName(d.cfg.ThinPool))
	}
	if need > g.capacity.Available {
		return d.noSpace(fmt.Sprintf("%s required, %s available",
			units.FormatBytes(need), units.FormatBytes(g.capacity.Available)))
	}
	return nil
}

// chooseName chooses a name for a new volume by calling try, which returns ErrExists if the name is taken.
func (d *Driver) chooseName(
	ctx context.Context, a storage.Allocation, try func(g volumeGroup, name string) error,
) (string, error) {
	// Serialize this driver's allocations, because each lost race for a number costs an LVM command.
	select {
	case d.namingSem <- struct{}{}:
		defer func() { <-d.namingSem }()
	case <-ctx.Done():
		return "", d.storageError(ctx.Err())
	}
	g, err := d.readGroup(ctx)
	if err != nil {
		return "", err
	}
	d.removeStale(ctx, g)
	if a.Name != "" {
		if !g.isTaken(a.Name) {
			err = try(g, a.Name)
		}
		if g.isTaken(a.Name) || errors.Is(err, storage.ErrExists) {
			err = model.Errorf(storage.ErrExists, "volume %s already exists", d.id(a.Name))
		}
		return a.Name, err
	}
	for n := range storage.MaxDisks {
		name := fmt.Sprintf("vm-%s-disk-%d", a.VMID, n)
		if g.isTaken(name) || d.cfg.Reserved.Has(a.VMID, n) {
			continue
		}
		if err := storage.RecordNewName(ctx, d.id(name)); err != nil {
			return "", err
		}
		if err := try(g, name); !errors.Is(err, storage.ErrExists) {
			return name, err
		}
	}
	return "", model.Errorf(storage.ErrExists, "guest %s already has %d volumes on storage %s: delete unused volumes",
		a.VMID, storage.MaxDisks, d.cfg.Name)
}

// createVolume calls fill to create a volume under a temporary name, and then gives it its final name.
func (d *Driver) createVolume(
	ctx context.Context, a storage.Allocation, size int64, fill func(part string) error,
) (v storage.Volume, err error) {
	part, err := storage.TempName()
	if err != nil {
		return v, d.storageError(err)
	}
	if err := fill(part); err != nil {
		return v, errors.Join(err, d.removeIfExists(ctx, part))
	}
	name, err := d.chooseName(ctx, a, func(_ volumeGroup, name string) error { return d.rename(ctx, part, name) })
	if err != nil {
		return v, errors.Join(err, d.removeIfExists(ctx, part))
	}
	return d.finish(ctx, name, size)
}

func (d *Driver) rename(ctx context.Context, from, to string) error {
	return d.lvm(ctx, "lvrename", "--yes", d.cfg.Group, from, to)
}

func (d *Driver) remove(ctx context.Context, names ...string) error {
	args := []string{"lvremove", "--yes"}
	for _, n := range names {
		args = append(args, d.fullName(n))
	}
	return d.lvm(ctx, args...)
}

// removeIfExists removes a volume if it exists, even after ctx has ended.
func (d *Driver) removeIfExists(ctx context.Context, name string) error {
	err := d.remove(context.WithoutCancel(ctx), name)
	if errors.Is(err, storage.ErrNotFound) {
		return nil
	}
	return err
}

// Import implements storage.Driver.
func (d *Driver) Import(ctx context.Context, a storage.Allocation, file string) (storage.Volume, error) {
	if err := d.checkAllocation(a); err != nil {
		return storage.Volume{}, err
	}
	src, err := d.call(ctx, func() (storage.Source, error) {
		if _, err := d.readGroup(ctx); err != nil {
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

// Copy implements storage.Copier.
func (d *Driver) Copy(ctx context.Context, a storage.Allocation, src storage.Source) (storage.Volume, error) {
	if err := d.checkAllocation(a); err != nil {
		return storage.Volume{}, err
	}
	if a.Size != 0 && a.Size < src.Size {
		return storage.Volume{}, model.Invalidf("size", "the source is %s, larger than the requested size of %s",
			units.FormatBytes(src.Size), units.FormatBytes(a.Size))
	}
	return d.call(ctx, func() (storage.Volume, error) {
		g, err := d.readGroup(ctx)
		if err != nil {
			return storage.Volume{}, err
		}
		size := storage.RoundUp(cmp.Or(a.Size, src.Size), g.extent)
		need := size
		if d.cfg.ThinPool != "" {
			if need, err = storage.DataSize(ctx, src); err != nil {
				return storage.Volume{}, d.storageError(err)
			}
		}
		if err := d.checkSpaceAndEnableZeroing(ctx, g, need); err != nil {
			return storage.Volume{}, err
		}
		return d.createVolume(ctx, a, size, func(part string) error { return d.fill(ctx, part, size, src) })
	})
}

// fill creates a volume and copies an image into it.
func (d *Driver) fill(ctx context.Context, part string, size int64, src storage.Source) error {
	if err := d.create(ctx, part, size); err != nil {
		return err
	}
	option, progress := storage.ConvertProgress(ctx, cmp.Or(src.Size, size))
	options := []string{option, "-n", "-O", "raw"}
	if d.cfg.ThinPool != "" {
		options = append(options, "--target-is-zero")
	} else if err := d.zeroFrom(ctx, part, src.Size, size); err != nil {
		return err
	}
	return d.storageError(storage.Convert(ctx, progress, src, d.path(part), []string{d.path(part)}, options...))
}

// Source implements storage.Copier.
func (d *Driver) Source(ctx context.Context, volid, snapshot string) (storage.Source, func(), error) {
	release, err := d.cfg.Attachments.Hold(ctx, volid)
	if err != nil {
		return storage.Source{}, func() {}, d.storageError(err)
	}
	src, err := d.withVolume(ctx, volid, func(g volumeGroup, v logicalVolume) (storage.Source, error) {
		if snapshot != "" {
			s, ok := g.find(snapName(v.Name, snapshot))
			if !ok {
				return storage.Source{}, noSnapshot(volid, snapshot)
			}
			v = s
		}
		path, err := d.activate(ctx, v)
		src := storage.Source{File: path, Format: storage.Raw, Size: v.Size}
		if err == nil && v.Pool != "" && !v.active() { // LVM reports the usage only of active volumes
			g, err = d.readGroup(ctx)
			v, _ = g.find(v.Name)
		}
		if v.Pool != "" {
			src.Used = max(1, min(v.Size, v.used()+v.Size/10000)) // LVM rounds to a hundredth of a percent
		}
		return src, err
	})
	if err != nil {
		release()
	}
	return src, release, err // a snapshot stays active until the next reboot, at no cost
}

func noSnapshot(volid, name string) error {
	return model.Errorf(storage.ErrNotFound, "volume %s has no snapshot %s", volid, name)
}

// Resize implements storage.Resizer. It works the same if QEMU has the volume open; QEMU is notified afterwards.
func (d *Driver) Resize(ctx context.Context, volid string, size int64, _ bool) error {
	if storage.IsBase(volid) {
		return model.Invalidf("size", "%s is a read-only template volume: clone it and resize the clone's disk", volid)
	}
	if size <= 0 || size > storage.MaxSize {
		return storage.InvalidSizeError(size)
	}
	_, err := d.withVolume(ctx, volid, func(g volumeGroup, v logicalVolume) (struct{}, error) {
		var none struct{}
		size := storage.RoundUp(size, g.extent)
		if size < v.Size {
			return none, model.Invalidf("size",
				"%s is already %s, and shrinking a disk is not supported: it would truncate the file system",
				volid, units.FormatBytes(v.Size))
		}
		if size == v.Size {
			return none, nil
		}
		if d.cfg.ThinPool == "" {
			if err := d.checkSpace(g, size-v.Size); err != nil {
				return none, err
			}
			return none, d.growZeroed(ctx, v, size)
		}
		if err := d.checkSpaceAndEnableZeroing(ctx, g, storage.MinFreeSpace(size)); err != nil {
			return none, err
		}
		return none, d.grow(ctx, v.Name, size)
	})
	return err
}

func (d *Driver) grow(ctx context.Context, name string, size int64) error {
	return d.lvm(ctx, "lvextend", "--yes", "--size", inBytes(size), d.fullName(name))
}
