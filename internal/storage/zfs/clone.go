package zfs

import (
	"context"
	"errors"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// MakeBase implements storage.Cloner. Clones share the base's snapshot, which is immutable.
func (d *Driver) MakeBase(ctx context.Context, volid string) (storage.Volume, error) {
	name, err := d.datasetName(volid)
	if err != nil {
		return storage.Volume{}, err
	}
	_, disk, _ := strings.Cut(name, "-")
	base := "base-" + disk
	if storage.IsSubvolume(volid) {
		base = "basevol-" + disk
	}
	return d.call(ctx, func() (storage.Volume, error) {
		if base != name {
			if err := d.renameToBase(ctx, name, base); err != nil {
				return storage.Volume{}, err
			}
		}
		if err := d.ensureBaseSnapshot(ctx, base); err != nil {
			return storage.Volume{}, err
		}
		x, err := d.find(ctx, base)
		if err != nil {
			return storage.Volume{}, err
		}
		return d.volume(x), nil
	})
}

func (d *Driver) renameToBase(ctx context.Context, name, base string) error {
	have, err := d.snapshots(ctx, name)
	if errors.Is(err, storage.ErrNotFound) {
		if _, err := d.find(ctx, base); err == nil { // already renamed
			return nil
		}
	}
	if err != nil {
		return err
	}
	if len(have) > 0 {
		return model.Invalidf("template", "%s:%s has snapshots (%s): delete them first",
			d.cfg.Name, name, strings.Join(have, ", "))
	}
	if err := d.dropViews(ctx, name); err != nil {
		return err
	}
	return d.rename(ctx, name, base)
}

// ensureBaseSnapshot creates the snapshot of a base if it does not exist.
func (d *Driver) ensureBaseSnapshot(ctx context.Context, base string) error {
	if err := d.snap(ctx, base, baseSnap); !errors.Is(err, storage.ErrExists) {
		return err
	}
	return nil
}

// Clone implements storage.Cloner.
func (d *Driver) Clone(ctx context.Context, volid string, a storage.Allocation) (storage.Volume, error) {
	base, err := d.datasetName(volid)
	if err != nil {
		return storage.Volume{}, err
	}
	if !storage.IsBase(base) {
		return storage.Volume{}, model.Invalidf("full", "%s is not a template volume, so a linked clone is not "+
			"possible: create a full clone, or convert the guest to a template first", volid)
	}
	if err := d.checkAllocation(a); err != nil {
		return storage.Volume{}, err
	}
	return d.call(ctx, func() (storage.Volume, error) {
		x, err := d.find(ctx, base)
		if err != nil {
			return storage.Volume{}, err
		}
		if a.Size != 0 && a.Size < x.size {
			return storage.Volume{}, model.Invalidf("size", "%s is %s, larger than the requested size of %s",
				volid, units.FormatBytes(x.size), units.FormatBytes(a.Size))
		}
		if err := d.ensureBaseSnapshot(ctx, base); err != nil {
			return storage.Volume{}, err
		}
		return d.createVolume(ctx, a, d.requiredSpace(d.layoutOf(x), a.Size, a.Size-x.size), func(part string) error {
			l := d.layoutOf(x)
			if err := l.clone(ctx, base+"@"+baseSnap, part); err != nil {
				return err
			}
			if size := storage.RoundUp(a.Size, l.unit()); size > x.volumeSize() {
				x, err := d.find(ctx, part)
				if err != nil {
					return err
				}
				return l.grow(ctx, x, size)
			}
			return nil
		})
	})
}

// Source implements storage.Copier. A snapshot is read through a clone of it, which release destroys.
func (d *Driver) Source(ctx context.Context, volid, snapshot string) (storage.Source, func(), error) {
	name, err := d.datasetName(volid)
	if err != nil {
		return storage.Source{}, nil, err
	}
	type result struct {
		storage.Source
		part string
	}
	r, err := d.call(ctx, func() (r result, err error) {
		x, err := d.find(ctx, name)
		if err != nil {
			return r, err
		}
		if snapshot != "" {
			if r.part, x, err = d.cloneToRead(ctx, x, snapshot); err != nil {
				return r, err
			}
		}
		path, err := d.layoutOf(x).open(ctx, x)
		if err == nil {
			err = d.storageError(ctx.Err())
		}
		if err != nil && r.part != "" {
			err = errors.Join(err, d.destroyIfExists(ctx, r.part))
		}
		r.Source = storage.Source{File: path, Format: x.format(), Size: x.volumeSize()}
		if err == nil && x.zvol {
			r.Used = d.dataSize(ctx, x)
		}
		return r, err
	})
	if err != nil {
		return storage.Source{}, nil, err
	}
	return r.Source, func() {
		if r.part != "" {
			_ = d.destroyIfExists(ctx, r.part) // a leftover is removed by the first allocation after a restart
		}
	}, nil
}

// cloneToRead creates a temporary clone of a snapshot.
func (d *Driver) cloneToRead(ctx context.Context, x dataset, snapshot string) (part string, clone dataset, err error) {
	if err := storage.CheckSnapshot(snapshot); err != nil {
		return "", clone, err
	}
	if part, err = storage.TempName(); err != nil {
		return "", clone, d.storageError(err)
	}
	err = d.layoutOf(x).clone(ctx, d.nameOf(x)+"@"+snapshot, part)
	if errors.Is(err, storage.ErrNotFound) {
		return "", clone, model.Errorf(storage.ErrNotFound, "volume %s:%s has no snapshot %s",
			d.cfg.Name, d.nameOf(x), snapshot)
	}
	if err == nil {
		clone, err = d.find(ctx, part)
	}
	if err != nil {
		return "", clone, errors.Join(err, d.destroyIfExists(ctx, part))
	}
	return part, clone, nil
}

// dataSize returns the uncompressed size of a zvol's data, or 0 if ZFS does not report it.
func (d *Driver) dataSize(ctx context.Context, x dataset) int64 {
	return min(d.numericProperty(ctx, x.name, "logicalreferenced"), x.size)
}

// numericProperty returns a numeric property of a dataset or snapshot, or 0 if ZFS does not report it.
func (d *Driver) numericProperty(ctx context.Context, dataset, property string) int64 {
	out, err := d.zfs(ctx, "get", "-Hp", "-o", "value", property, dataset)
	if err != nil {
		return 0
	}
	n, _ := strconv.ParseInt(strings.TrimSpace(string(out)), 10, 64)
	return n
}
