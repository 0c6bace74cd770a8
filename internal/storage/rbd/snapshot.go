package rbd

import (
	"cmp"
	"context"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// snapshot is an entry of `rbd snap ls`.
type snapshot struct {
	Name      string
	Size      int64
	Protected bool `json:",string"`
}

// snapshots lists all snapshots of an image, oldest first, including those that Sauh did not create.
func (d *Driver) snapshots(ctx context.Context, name string) ([]snapshot, error) {
	var all []snapshot
	return all, d.query(ctx, d.cfg.Name+":"+name, &all, "snap", "ls", d.image(name, "").spec())
}

// SnapshotMaker implements storage.Snapshotter. Ceph notifies a QEMU that has the image open.
func (d *Driver) SnapshotMaker(_ context.Context, volid string) (storage.Maker, error) {
	if _, err := d.imageName(volid); err != nil {
		return 0, err
	}
	if storage.IsBase(volid) {
		return 0, model.Invalidf("snapname", "%s is a read-only template volume and does not support snapshots", volid)
	}
	return storage.ByDriver, nil
}

// Snapshots implements storage.Snapshotter.
func (d *Driver) Snapshots(ctx context.Context, volid string) ([]string, error) {
	disk, err := d.imageName(volid)
	if err != nil {
		return nil, err
	}
	all, err := d.snapshots(ctx, disk)
	var names []string
	for _, s := range all {
		if s.Name != baseSnap || !storage.IsBase(volid) {
			names = append(names, s.Name)
		}
	}
	return names, err
}

// Snapshot implements storage.Snapshotter.
func (d *Driver) Snapshot(ctx context.Context, volid, name string) error {
	_, err := d.SnapshotMaker(ctx, volid)
	if err = cmp.Or(err, storage.CheckSnapshot(name)); err != nil {
		return err
	}
	disk, _ := d.imageName(volid)
	err = d.runRBD(ctx, volid, "snap", "create", "--no-progress", d.image(disk, name).spec())
	if hasCode(err, eexist) {
		return model.Errorf(storage.ErrExists, "volume %s: snapshot %s already exists", volid, name)
	}
	return err
}

// DeleteSnapshot implements storage.Snapshotter.
func (d *Driver) DeleteSnapshot(ctx context.Context, volid, name string) error {
	have, err := d.Snapshots(ctx, volid)
	if err = cmp.Or(storage.CheckSnapshot(name), err); err != nil || !slices.Contains(have, name) {
		return err
	}
	disk, _ := d.imageName(volid)
	err = d.runRBDWithProgress(ctx, volid, 0, "snap", "rm", d.image(disk, name).spec())
	if hasCode(err, enoent) { // deleted concurrently
		return nil
	}
	return err
}

// Rollback implements storage.Snapshotter. Its duration grows with the number of objects that differ.
func (d *Driver) Rollback(ctx context.Context, volid, name string) error {
	disk, err := d.imageName(volid)
	if err = cmp.Or(storage.CheckSnapshot(name), err); err != nil {
		return err
	}
	have, err := d.snapshots(ctx, disk)
	if err != nil {
		return err
	}
	at := slices.IndexFunc(have, func(s snapshot) bool { return s.Name == name })
	if at < 0 {
		return noSnapshot(volid, name)
	}
	if err := d.checkUnwatched(ctx, d.image(disk, "")); err != nil { // rbd does not check this
		return err
	}
	return d.runRBDWithProgress(ctx, volid, have[at].Size, "snap", "rollback", d.image(disk, name).spec())
}

func noSnapshot(volid, name string) error {
	return model.Errorf(storage.ErrNotFound, "volume %s has no snapshot %s", volid, name)
}

// Resize implements storage.Resizer. QEMU enlarges an image that it has open by itself.
func (d *Driver) Resize(ctx context.Context, volid string, size int64, open bool) error {
	disk, err := d.imageName(volid)
	if err != nil {
		return err
	}
	if storage.IsBase(volid) {
		return model.Invalidf("size", "%s is a read-only template volume: clone it and resize the clone's disk", volid)
	}
	if size <= 0 || size > storage.MaxSize {
		return storage.InvalidSizeError(size)
	}
	size = storage.RoundUp(size, sizeUnit)
	x, err := d.info(ctx, disk)
	if err != nil {
		return err
	}
	if size < x.Size {
		return model.Invalidf("size",
			"%s is already %s, and shrinking a disk is not supported: it would truncate the file system",
			volid, units.FormatBytes(x.Size))
	}
	if err := d.checkSpace(ctx, min(size-x.Size, storage.MinFreeSpace(size))); err != nil || open || size == x.Size {
		return err
	}
	return d.runRBDWithProgress(ctx, volid, 0, "resize", "--size", inBytes(size), d.image(disk, "").spec())
}
