package zfs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// Allocate implements storage.Driver. A sparse volume may be larger than the free space.
func (d *Driver) Allocate(ctx context.Context, a storage.Allocation) (storage.Volume, error) {
	if err := d.checkAllocation(a); err != nil {
		return storage.Volume{}, err
	}
	if a.Size <= 0 {
		return storage.Volume{}, storage.InvalidSizeError(a.Size)
	}
	return d.call(ctx, func() (storage.Volume, error) {
		// Round up in both layouts, so that a guest can use the whole size.
		a.Size = storage.RoundUp(a.Size, units.MiB)
		l, err := d.detectLayout(ctx)
		if err != nil {
			return storage.Volume{}, err
		}
		create := func(part string) error { return d.create(ctx, part, a.Size) }
		if a.Mirrored {
			if full, err := d.storesZeroes(ctx, l); err != nil {
				return storage.Volume{}, err
			} else if full {
				v, err := d.createVolume(ctx, a, a.Size, create)
				return v, storage.ExplainMirrorNoSpace(err)
			}
		}
		return d.createVolume(ctx, a, max(a.DataSize, d.requiredSpace(l, a.Size, a.Size)), create)
	})
}

// storesZeroes reports whether QEMU's zero writes fill a new thin volume. zfs-fuse cannot punch holes. A zvol gets them
// as plain writes, which only compression turns into holes.
func (d *Driver) storesZeroes(ctx context.Context, l layout) (bool, error) {
	if _, fuse := l.(files); fuse {
		return true, nil
	}
	pool, err := d.pool(ctx)
	return d.cfg.Sparse && pool.uncompressed, err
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
		return d.createVolume(ctx, a, src.Used, func(part string) error {
			l, err := d.detectLayout(ctx)
			if err != nil {
				return err
			}
			if err := l.create(ctx, part, storage.RoundUp(cmp.Or(a.Size, src.Size), l.unit())); err != nil {
				return err
			}
			return d.fill(ctx, part, src)
		})
	})
}

// fill writes an image into a zeroed volume.
func (d *Driver) fill(ctx context.Context, name string, src storage.Source) error {
	path, err := d.open(ctx, name)
	if err != nil {
		return err
	}
	f, err := sys.OpenDisk(ctx, path, os.O_RDONLY) // so that qemu-img can open it, too
	if err != nil {
		return d.storageError(err)
	}
	defer f.Close()
	option, progress := storage.ConvertProgress(ctx, src.Size)
	err = storage.Convert(ctx, progress, src, path, []string{path}, option, "-n", "--target-is-zero", "-O", "raw")
	if err == nil {
		err = storage.SyncFile(ctx, path)
	}
	return d.storageError(err)
}

func (d *Driver) create(ctx context.Context, name string, size int64) error {
	l, err := d.detectLayout(ctx)
	if err != nil {
		return err
	}
	return l.create(ctx, name, size)
}

// checkAllocation validates an allocation.
func (d *Driver) checkAllocation(a storage.Allocation) error {
	return cmp.Or(storage.CheckContent(d.cfg.Name, d.cfg.Content, d.cfg.ContentOf.For(a)),
		storage.CheckBlock(d.cfg.Name, a))
}

// createVolume calls fill to create a volume under a temporary name, and then gives it its final name. need is the most
// space that it can take.
func (d *Driver) createVolume(
	ctx context.Context, a storage.Allocation, need int64, fill func(part string) error,
) (v storage.Volume, err error) {
	if err := d.cleanUpAndCheckSpace(ctx, need); err != nil {
		return v, err
	}
	part, err := storage.TempName()
	if err != nil {
		return v, d.storageError(err)
	}
	if err := fill(part); err != nil {
		return v, errors.Join(err, d.destroyIfExists(ctx, part))
	}
	name, err := d.publish(ctx, a, part)
	if err != nil {
		return v, errors.Join(err, d.destroyIfExists(ctx, part))
	}
	x, err := d.find(ctx, name)
	if err != nil || ctx.Err() != nil {
		return v, errors.Join(err, d.storageError(ctx.Err()), d.destroyIfExists(ctx, name))
	}
	return d.volume(x), nil
}

// cleanUpAndCheckSpace removes the leftovers of dead processes, and the partial replicas whose name now belongs to a
// guest's own volume. A replica whose replacement was interrupted gets its name back if that is free. It then checks
// that need bytes fit.
func (d *Driver) cleanUpAndCheckSpace(ctx context.Context, need int64) error {
	all, err := d.listDatasets(ctx)
	if err != nil {
		return err
	}
	exists, obsolete := map[string]bool{}, map[string]bool{}
	for _, x := range all {
		exists[d.nameOf(x)], obsolete[incomingPrefix+d.nameOf(x)] = true, x.isVolume() && !x.replica
	}
	for _, x := range all { // a failure means that a dead process's child is still working
		switch name := d.nameOf(x); {
		case storage.IsStaleTempName(name) && x.replica && x.originalName != "" && !exists[x.originalName]:
			_ = d.rename(ctx, name, x.originalName)
		case storage.IsStaleTempName(name) || obsolete[name]:
			_ = d.destroyIfExists(ctx, name)
		}
	}
	return d.checkSpace(need, all[0])
}

// requiredSpace is the free space for giving a volume a size, of which added bytes are new. Only a zvol can reserve
// space.
func (d *Driver) requiredSpace(l layout, size, added int64) int64 {
	if _, zvol := l.(zvols); zvol && !d.cfg.Sparse {
		return added
	}
	return min(added, storage.MinFreeSpace(size))
}

func (d *Driver) checkSpace(need int64, pool dataset) error {
	if need > pool.available {
		return d.noSpace(fmt.Sprintf("%s required, %s available",
			units.FormatBytes(need), units.FormatBytes(pool.available)))
	}
	return nil
}

// publish gives a finished volume its name. ZFS refuses a name that is taken.
func (d *Driver) publish(ctx context.Context, a storage.Allocation, part string) (name string, err error) {
	if a.Name != "" {
		err := d.rename(ctx, part, a.Name)
		if errors.Is(err, storage.ErrExists) {
			err = model.Errorf(storage.ErrExists, "volume %s:%s already exists", d.cfg.Name, a.Name)
		}
		return a.Name, err
	}
	all, err := d.listDatasets(ctx)
	if err != nil {
		return "", err
	}
	taken, prefix := map[string]bool{}, "vm-"
	for _, x := range all {
		_, disk, _ := strings.Cut(d.nameOf(x), "-")
		if _, err := d.datasetName(d.cfg.Name + ":" + d.nameOf(x)); err == nil {
			taken[disk] = true
		} else if d.nameOf(x) == part && x.isSubvolume() {
			prefix = "subvol-"
		}
	}
	for n := range storage.MaxDisks {
		disk := fmt.Sprintf("%s-disk-%d", a.VMID, n)
		if taken[disk] || d.cfg.Reserved.Has(a.VMID, n) {
			continue
		}
		if err := storage.RecordNewName(ctx, d.cfg.Name+":"+prefix+disk); err != nil {
			return "", err
		}
		if err := d.rename(ctx, part, prefix+disk); !errors.Is(err, storage.ErrExists) {
			return prefix + disk, err
		}
	}
	return "", model.Errorf(storage.ErrExists, "guest %s already has %d volumes on storage %s: delete unused volumes",
		a.VMID, storage.MaxDisks, d.cfg.Name)
}

// rename cannot be interrupted, because the caller must know whether the volume has its name.
func (d *Driver) rename(ctx context.Context, from, to string) error {
	if ctx.Err() != nil {
		return d.storageError(ctx.Err())
	}
	ctx, cancel := uninterruptible(ctx)
	defer cancel()
	if err := d.detach(ctx, from); err != nil {
		return err
	}
	return d.retryWhileBusy(ctx, func() error {
		_, err := d.zfs(ctx, "rename", d.fullName(from), d.fullName(to))
		return err
	})
}
