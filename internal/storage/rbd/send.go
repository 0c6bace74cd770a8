package rbd

import (
	"context"
	"io"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// format is the export format. Version 2 includes the snapshots and omits zeroes.
const format = "2"

// Send implements storage.Sender.
func (d *Driver) Send(ctx context.Context, volid string, to io.Writer) error {
	disk, err := d.imageName(volid)
	if err != nil {
		return err
	}
	if storage.IsBase(volid) {
		return model.Invalidf("volid", "%s is a template volume and cannot be moved: its linked clones depend on it",
			volid)
	}
	x, err := d.info(ctx, disk)
	if err != nil {
		return err
	}
	if x.Parent.Image != "" {
		return model.Invalidf("volid", "%s is a linked clone: convert it to a full copy with `sauh vm disk move` first",
			volid)
	}
	if err := d.checkUnwatched(ctx, d.image(disk, "")); err != nil {
		return err
	}
	if used := d.allocatedBytes(ctx, disk); used > 0 {
		storage.ExpectBytes(to, used)
	}
	export := d.argv("export", "--no-progress", "--export-format", format, d.image(disk, "").spec(), "-")
	if err := run(ctx, nil, to, export...); err != nil {
		return d.volumeError(volid, err)
	}
	storage.ExpectBytes(to, 0)
	return nil
}

// allocatedBytes returns the size of the objects of an image and its snapshots, or 0 if Ceph does not report it in
// time.
func (d *Driver) allocatedBytes(ctx context.Context, disk string) int64 {
	var usage struct {
		Images []struct {
			Used int64 `json:"used_size"`
		}
	}
	if d.query(ctx, disk, &usage, "du", d.image(disk, "").spec()) != nil {
		return 0
	}
	var sum int64
	for _, x := range usage.Images {
		sum += x.Used
	}
	return sum
}

// Receive implements storage.Sender.
func (d *Driver) Receive(ctx context.Context, a storage.Allocation, from io.Reader) (storage.Volume, error) {
	a, err := d.normalize(a)
	if err != nil {
		return storage.Volume{}, err
	}
	if err := d.checkSpace(ctx, a.MinFreeSpace()); err != nil {
		return storage.Volume{}, err
	}
	return d.createVolume(ctx, a, func(part image) error {
		return d.volumeError(part.name,
			run(ctx, from, nil, d.argv("import", "--no-progress", "--export-format", format, "-", part.spec())...))
	})
}
