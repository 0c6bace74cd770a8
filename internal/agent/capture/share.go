package capture

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
)

// Syncs is the replication of this node's guests.
type Syncs interface {
	// Hold interrupts the guest's sync, and lets no other start until release is called.
	Hold(ctx context.Context, id model.VMID) (release func(), err error)
	// Lend lets the guest's syncs run without its lock, until takeBack is called.
	Lend(id model.VMID) (takeBack func())
}

// BesideSyncs is a Capturer during whose captures replication continues. HA does not recover a guest from replicas
// that are too old, and a backup can take hours.
type BesideSyncs struct {
	Capturer
	Syncs Syncs
}

// Begin implements Capturer. No sync runs while a capture begins or ends.
func (b BesideSyncs) Begin(ctx context.Context, r Request) (*Capture, error) {
	release, err := b.Syncs.Hold(ctx, r.ID)
	if err != nil {
		return nil, err
	}
	defer release()
	c, err := b.Capturer.Begin(ctx, r)
	if err != nil {
		return nil, err
	}
	takeBack, end := b.Syncs.Lend(r.ID), c.End
	c.End = func(ctx context.Context, stored bool) error {
		takeBack()
		// If a sync does not end, the capture still must. Its view, if it has one, waits again and fails.
		if release, err := b.Syncs.Hold(ctx, r.ID); err == nil {
			defer release()
		}
		return end(ctx, stored)
	}
	return c, nil
}
