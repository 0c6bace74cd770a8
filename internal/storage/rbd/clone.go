package rbd

import (
	"context"
	"errors"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// MakeBase implements storage.Cloner. Clones share the base's snapshot, which is immutable.
func (d *Driver) MakeBase(ctx context.Context, volid string) (storage.Volume, error) {
	disk, err := d.imageName(volid)
	if err != nil {
		return storage.Volume{}, err
	}
	base := "base-" + strings.TrimPrefix(strings.TrimPrefix(disk, "base-"), "vm-")
	if base != disk {
		if err := d.renameToBase(ctx, volid, disk, base); err != nil {
			return storage.Volume{}, err
		}
	}
	snap := d.image(base, baseSnap).spec()
	if err := d.runRBD(ctx, volid, "snap", "create", "--no-progress", snap); err != nil && !hasCode(err, eexist) {
		return storage.Volume{}, err
	}
	// EBUSY means that the snapshot is protected already
	if err := d.runRBD(ctx, volid, "snap", "protect", snap); err != nil && !hasCode(err, ebusy) {
		return storage.Volume{}, err
	}
	x, err := d.info(ctx, base)
	made, _ := d.volume(x)
	return made, err
}

// renameToBase is idempotent.
func (d *Driver) renameToBase(ctx context.Context, volid, name, base string) error {
	have, err := d.snapshots(ctx, name)
	if errors.Is(err, storage.ErrNotFound) {
		if _, err := d.info(ctx, base); err == nil {
			return nil
		}
	}
	if err == nil && len(have) > 0 {
		err = model.Invalidf("template", "%s has snapshot %s: delete its snapshots first", volid, have[0].Name)
	}
	if err == nil {
		err = d.checkUnwatched(ctx, d.image(name, ""))
	}
	if err != nil {
		return err
	}
	_, err = d.rename(ctx, name, base)
	return err
}

// Clone implements storage.Cloner.
func (d *Driver) Clone(ctx context.Context, volid string, a storage.Allocation) (storage.Volume, error) {
	disk, err := d.imageName(volid)
	if err != nil {
		return storage.Volume{}, err
	}
	if !storage.IsBase(volid) {
		return storage.Volume{}, model.Invalidf("full", "%s is not a template volume, so a linked clone is not "+
			"possible: create a full clone, or convert the guest to a template first", volid)
	}
	if a, err = d.normalize(a); err != nil {
		return storage.Volume{}, err
	}
	x, err := d.info(ctx, disk)
	if err != nil {
		return storage.Volume{}, err
	}
	if a.Size != 0 && a.Size < x.Size {
		return storage.Volume{}, model.Invalidf("size", "%s is %s, larger than the requested size of %s",
			volid, units.FormatBytes(x.Size), units.FormatBytes(a.Size))
	}
	return d.createVolume(ctx, a, func(part image) error {
		if err := d.runRBD(ctx, volid, "clone", d.image(disk, baseSnap).spec(), part.spec()); err != nil ||
			a.Size <= x.Size {
			return err
		}
		return d.runRBD(ctx, part.name, "resize", "--no-progress", "--size", inBytes(a.Size), part.spec())
	})
}

// Source implements storage.Copier. release does nothing, because a snapshot cannot be deleted while it is read.
func (d *Driver) Source(ctx context.Context, volid, snapshot string) (storage.Source, func(), error) {
	disk, err := d.imageName(volid)
	if err != nil {
		return storage.Source{}, nil, err
	}
	x, err := d.info(ctx, disk)
	if err != nil {
		return storage.Source{}, nil, err
	}
	src := storage.Source{File: d.image(disk, snapshot).file(), Format: storage.Raw, Size: x.Size}
	if snapshot == "" {
		return src, func() {}, nil
	}
	if err := storage.CheckSnapshot(snapshot); err != nil {
		return storage.Source{}, nil, err
	}
	all, err := d.snapshots(ctx, disk)
	if err != nil {
		return storage.Source{}, nil, err
	}
	for _, s := range all {
		if s.Name == snapshot {
			src.Size = s.Size
			return src, func() {}, nil
		}
	}
	return storage.Source{}, nil, noSnapshot(volid, snapshot)
}
