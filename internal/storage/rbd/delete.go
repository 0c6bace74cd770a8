package rbd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"sauh.dev/sauh/internal/storage"
)

const (
	// handOverAfter is how long a caller waits for the removal of an image's data before it asks a manager.
	handOverAfter = 5 * time.Second
	// handOverTimeout is how long a manager has to accept.
	handOverTimeout = 20 * time.Second
)

// Delete removes an image with its snapshots. If removing the data takes longer than handOverAfter, a Ceph manager
// takes over, and the space is freed later. If no manager does, Delete waits for as long as the removal makes progress.
func (d *Driver) Delete(ctx context.Context, volid string) error {
	disk, err := d.imageName(volid)
	if err != nil {
		return err
	}
	spec := d.image(disk, "").spec()
	err = d.CheckUnused(ctx, volid)
	if errors.Is(err, storage.ErrNotFound) { // an interrupted removal leaves an image that only `rbd rm` finds
		return d.runRBDWithProgress(ctx, volid, 0, "rm", spec)
	} else if err != nil {
		return err
	}
	x, err := d.info(ctx, disk)
	if err != nil {
		return err
	}
	snaps, err := d.snapshots(ctx, disk)
	if err != nil {
		return err
	}
	for _, s := range snaps {
		if !s.Protected {
			continue
		}
		if err := d.runRBD(ctx, volid, "snap", "unprotect", d.image(disk, s.Name).spec()); err != nil {
			return err
		}
	}
	if len(snaps) > 0 {
		if err := d.runRBDWithProgress(ctx, volid, 0, "snap", "purge", spec); err != nil {
			return err
		}
	}
	if err := d.remove(ctx, volid, x); err != nil {
		return err
	}
	d.removeGuestKeys(context.WithoutCancel(ctx), x.ID)
	return nil
}

// remove returns nil when an image without snapshots is gone, or a manager has taken over. `rbd rm` first moves the
// image to the trash, and a manager accepts only one that is there.
func (d *Driver) remove(ctx context.Context, volid string, x imageInfo) error {
	handOver := func(ctx context.Context) bool {
		return d.addManagerTask(ctx, handOverTimeout, d.image(x.ID, ""), "trash", "remove") == nil
	}
	removeCtx, stop := context.WithCancel(ctx)
	defer stop()
	handedOver := make(chan bool, 1)
	go func() {
		accepted := false
		select {
		case <-removeCtx.Done():
		case <-time.After(handOverAfter):
			if accepted = handOver(removeCtx); accepted {
				stop()
			}
		}
		handedOver <- accepted
	}()
	err := d.runRBDWithProgress(removeCtx, volid, x.Size, "rm", d.image(x.Image, "").spec())
	stop()
	if <-handedOver {
		return nil
	}
	if !errors.Is(err, context.Canceled) && !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	if handOver(context.WithoutCancel(ctx)) {
		return nil
	}
	return fmt.Errorf("%w; no Ceph manager took over, so finish the deletion with `sauh storage free %s`", err, volid)
}
