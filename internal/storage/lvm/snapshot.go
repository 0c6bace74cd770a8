package lvm

import (
	"cmp"
	"context"
	"errors"
	"os"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// checkSnapshotArgs rejects a base, which cannot have snapshots, and an invalid snapshot name.
func checkSnapshotArgs(volid, snapshot string) error {
	if storage.IsBase(volid) {
		return model.Invalidf("snapname", "%s is a read-only template volume and does not support snapshots", volid)
	}
	return storage.CheckSnapshot(snapshot)
}

// SnapshotMaker implements storage.Snapshotter. A snapshot includes the guest's writes even while QEMU has the volume
// open.
func (d Thin) SnapshotMaker(_ context.Context, volid string) (storage.Maker, error) {
	_, _, err := storage.SplitBlock(d.cfg.Name, volid)
	return storage.ByDriver, cmp.Or(err, checkSnapshotArgs(volid, "any"))
}

// Snapshots implements storage.Snapshotter.
func (d Thin) Snapshots(ctx context.Context, volid string) ([]string, error) {
	return d.Driver.withVolumeOrSnapshots(ctx, volid, func(g volumeGroup, v logicalVolume) ([]string, error) {
		var names []string
		for _, s := range g.snapshots(v.Name) {
			names = append(names, snapshotOf(s.Name, v.Name))
		}
		return names, nil
	})
}

// Snapshot implements storage.Snapshotter.
func (d Thin) Snapshot(ctx context.Context, volid, name string) error {
	if err := checkSnapshotArgs(volid, name); err != nil {
		return err
	}
	_, err := d.Driver.withVolume(ctx, volid, func(g volumeGroup, v logicalVolume) (struct{}, error) {
		var none struct{}
		if err := cmp.Or(d.checkSpace(g, 0), d.flush(v)); err != nil {
			return none, err
		}
		err := d.snap(ctx, v.Name, snapName(v.Name, name))
		if errors.Is(err, storage.ErrExists) {
			err = model.Errorf(storage.ErrExists, "volume %s: snapshot %s already exists", volid, name)
		}
		return none, err
	})
	return err
}

// snap creates a read-only snapshot that is not activated automatically.
func (d Thin) snap(ctx context.Context, volume, name string, options ...string) error {
	return d.lvm(ctx, append([]string{
		"lvcreate", "--yes", "--type", "thin", "--permission", "r", "--setactivationskip", "y", "--name", name,
		d.fullName(volume),
	}, options...)...)
}

// writableSnap creates a writable volume with the content of another volume or a snapshot.
func (d Thin) writableSnap(ctx context.Context, of, name string) error {
	return d.lvm(ctx, "lvcreate", "--yes", "--type", "thin", "--permission", "rw", "--setactivationskip", "n",
		"--name", name, d.fullName(of))
}

// flush writes back the kernel's cached data for a volume.
func (d Thin) flush(v logicalVolume) error {
	if !v.active() {
		return nil
	}
	f, err := os.Open(d.path(v.Name))
	if err != nil {
		return d.storageError(err)
	}
	defer f.Close()
	return d.storageError(f.Sync())
}

// DeleteSnapshot implements storage.Snapshotter.
func (d Thin) DeleteSnapshot(ctx context.Context, volid, name string) error {
	if err := checkSnapshotArgs(volid, name); err != nil {
		return err
	}
	_, err := d.Driver.withVolumeOrSnapshots(ctx, volid, func(g volumeGroup, v logicalVolume) (struct{}, error) {
		s, ok := g.find(snapName(v.Name, name))
		if !ok {
			return struct{}{}, nil
		}
		return struct{}{}, d.removeIfExists(ctx, s.Name)
	})
	return err
}

// Rollback implements storage.Snapshotter. It replaces the volume with a new one that has the snapshot's content. An
// interruption may leave only the snapshots, from which the call can be retried.
func (d Thin) Rollback(ctx context.Context, volid, name string) error {
	if err := checkSnapshotArgs(volid, name); err != nil {
		return err
	}
	volume, _, err := storage.SplitBlock(d.cfg.Name, volid)
	if err != nil {
		return err
	}
	return d.callNoResult(ctx, func() error {
		g, err := d.readGroup(ctx)
		if err != nil {
			return err
		}
		v, found := g.find(volume)
		if _, ok := g.find(snapName(volume, name)); !ok && !found {
			return noVolume(volid)
		} else if !ok {
			return noSnapshot(volid, name)
		}
		if err := d.checkUnused(v); err != nil {
			return err
		}
		if err := d.dropViews(ctx, g, volume); err != nil {
			return err
		}
		part, err := storage.TempName()
		if err != nil {
			return d.storageError(err)
		}
		if err := d.writableSnap(ctx, snapName(volume, name), part); err != nil {
			return err
		}
		if found {
			if err := d.remove(ctx, volume); err != nil {
				return errors.Join(err, d.removeIfExists(ctx, part))
			}
		}
		return d.rename(context.WithoutCancel(ctx), part, volume)
	})
}

// MakeBase implements storage.Cloner.
func (d Thin) MakeBase(ctx context.Context, volid string) (storage.Volume, error) {
	name, _, err := storage.SplitBlock(d.cfg.Name, volid)
	if err != nil {
		return storage.Volume{}, err
	}
	base := "base-" + strings.TrimPrefix(strings.TrimPrefix(name, "base-"), "vm-")
	return d.Driver.call(ctx, func() (storage.Volume, error) {
		g, err := d.readGroup(ctx)
		if err != nil {
			return storage.Volume{}, err
		}
		v, ok := g.find(base)
		if !ok {
			if v, ok = g.find(name); !ok {
				return storage.Volume{}, noVolume(volid)
			}
			if have := g.snapshots(name); len(have) > 0 {
				return storage.Volume{}, model.Invalidf("template", "%s has snapshot %s: delete its snapshots first",
					volid, snapshotOf(have[0].Name, name))
			}
			if err := d.checkUnused(v); err != nil {
				return storage.Volume{}, err
			}
			if err := d.dropViews(ctx, g, name); err != nil {
				return storage.Volume{}, err
			}
			if err := d.rename(ctx, name, base); err != nil {
				return storage.Volume{}, err
			}
			v.Name = base
		}
		if !v.readOnly() {
			if err := d.lvm(ctx, "lvchange", "--permission", "r", d.fullName(base)); err != nil {
				return storage.Volume{}, err
			}
		}
		return d.volume(v), nil
	})
}

// Clone implements storage.Cloner.
func (d Thin) Clone(ctx context.Context, volid string, a storage.Allocation) (storage.Volume, error) {
	if _, _, err := storage.SplitBlock(d.cfg.Name, volid); err != nil {
		return storage.Volume{}, err
	}
	if !storage.IsBase(volid) {
		return storage.Volume{}, model.Invalidf("full", "%s is not a template volume, so a linked clone is not "+
			"possible: create a full clone, or convert the guest to a template first", volid)
	}
	if err := d.checkAllocation(a); err != nil {
		return storage.Volume{}, err
	}
	return d.Driver.withVolume(ctx, volid, func(g volumeGroup, base logicalVolume) (storage.Volume, error) {
		if a.Size != 0 && a.Size < base.Size {
			return storage.Volume{}, model.Invalidf("size", "%s is %s, larger than the requested size of %s",
				volid, units.FormatBytes(base.Size), units.FormatBytes(a.Size))
		}
		size := max(storage.RoundUp(a.Size, g.extent), base.Size)
		if err := d.checkSpaceAndEnableZeroing(ctx, g, min(size-base.Size, storage.MinFreeSpace(size))); err != nil {
			return storage.Volume{}, err
		}
		v, err := d.createVolume(ctx, a, size, func(part string) error {
			if err := d.writableSnap(ctx, base.Name, part); err != nil || size == base.Size {
				return err
			}
			return d.grow(ctx, part, size)
		})
		if err == nil {
			v.Parent = d.id(base.Name)
		}
		return v, err
	})
}
