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

// This file handles disks of which the target has an older replica. Only the writes since its last sync are sent.

// writesBitmap returns the dirty bitmap that records the guest's writes since before the target's last sync.
func writesBitmap(d Disk) block.Bitmap { return block.Bitmap{Node: d.Node, Name: "sauh-written"} }

// TrackWrites makes a guest's QEMU record the writes to disks from now on. Any snapshot that is taken afterwards and
// sent to the target may be named in [Disk.Since].
func TrackWrites(ctx context.Context, q QEMU, disks []Disk) error {
	if err := StopTrackingWrites(ctx, q, disks); err != nil {
		return err
	}
	for _, d := range disks {
		if err := block.Of(q.QMP()).Apply(ctx, writesBitmap(d).Add()); err != nil {
			return err
		}
	}
	return nil
}

// StopTrackingWrites undoes TrackWrites. It is idempotent.
func StopTrackingWrites(ctx context.Context, q QEMU, disks []Disk) error {
	var errs []error
	for _, d := range disks {
		errs = append(errs, block.Of(q.QMP()).RemoveBitmap(ctx, writesBitmap(d)))
	}
	return errors.Join(errs...)
}

// catchUp sends what the guest wrote to a disk between TrackWrites and the start of its mirror.
func (s *source) catchUp(ctx context.Context, d Disk, bandwidth int64) error {
	storage.Phase(ctx, string(migrate.PhaseDisks))
	sent := int64(0)
	counting := storage.WithProgress(ctx, func(done, total int64) {
		sent = done
		storage.Progress(ctx, done, total)
	})
	err := s.qemu.CopyChanges(counting, block.Changes{
		Bitmap: writesBitmap(d), Target: changesNode + d.Node, Bandwidth: bandwidth,
	})
	if err == nil {
		s.log(s.VMID, fmt.Sprintf("%s: sent %s that changed since its last sync", d.Volume, units.FormatBytes(sent)))
	}
	return err
}

// addTrackingBitmaps adds the bitmaps of [Disk.Track]. The guest has not run here yet.
func (r *target) addTrackingBitmaps(ctx context.Context) {
	for _, d := range r.disks {
		if d.Track == "" {
			continue
		}
		if err := block.Of(r.qemu.QMP()).Apply(ctx, block.Bitmap{Node: d.Node, Name: d.Track}.Add()); err != nil {
			r.log(r.id, fmt.Sprintf("cannot track the writes to %s, so its next sync is a full one: %v", d.Volume, err))
		}
	}
}
