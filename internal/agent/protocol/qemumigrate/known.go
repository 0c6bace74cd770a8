package qemumigrate

import (
	"context"
	"errors"
	"fmt"

	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/block"
)

// Disks of which the target has an older content: of those only what was written since goes over the network.

// written is the bitmap in which QEMU notes what a guest writes after the target's content was kept.
func written(d Disk) block.Bitmap { return block.Bitmap{Node: d.Node, Name: "sauh-written"} }

// NoteWrites has a guest's QEMU note what is written to disks from now on. Whatever content the target gets after that may be named in [Disk.Since].
func NoteWrites(ctx context.Context, q QEMU, disks []Disk) error {
	if err := ForgetWrites(ctx, q, disks); err != nil {
		return err
	}
	for _, d := range disks {
		if err := block.Of(q.QMP()).Apply(ctx, written(d).Add()); err != nil {
			return err
		}
	}
	return nil
}

// ForgetWrites ends that. It may be called again.
func ForgetWrites(ctx context.Context, q QEMU, disks []Disk) error {
	var errs []error
	for _, d := range disks {
		errs = append(errs, block.Of(q.QMP()).RemoveBitmap(ctx, written(d)))
	}
	return errors.Join(errs...)
}

// catchUp sends what the guest wrote to a disk between NoteWrites and the start of its mirror.
func (s *source) catchUp(ctx context.Context, d Disk, bandwidth int64) error {
	storage.Phase(ctx, string(migrate.PhaseDisks))
	sent := int64(0)
	counting := storage.WithProgress(ctx, func(done, total int64) {
		sent = done
		storage.Progress(ctx, done, total)
	})
	err := s.qemu.CopyChanges(counting, block.Changes{
		Bitmap: written(d), Target: changesNode + d.Node, Bandwidth: bandwidth,
	})
	if err == nil {
		s.log(s.VMID, fmt.Sprintf("%s: sent %s that changed since its last sync", d.Volume, units.FormatBytes(sent)))
	}
	return err
}

// track adds the bitmaps of [Disk.Track]. The guest has not run here yet.
func (r *target) track(ctx context.Context) {
	for _, d := range r.disks {
		if d.Track == "" {
			continue
		}
		if err := block.Of(r.qemu.QMP()).Apply(ctx, block.Bitmap{Node: d.Node, Name: d.Track}.Add()); err != nil {
			r.log(r.id, fmt.Sprintf("cannot track the writes to %s, so its next sync is a full one: %v", d.Volume, err))
		}
	}
}
