package migration

import (
	"context"
	"errors"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/protocol/move"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// These are noted while a volume is being created; no snapshot is called so.
const (
	leftNew   = "!new"   // with the ID that it is about to get
	leftParts = "!parts" // with its storage, which may have an incomplete image
)

// create makes the volume for an arriving disk with build, and notes it. Its notes precede what they describe, so an
// agent that is killed leaves nothing behind. Only Storage and State of the disk are used.
func (l *Leftovers) create(
	ctx context.Context, id model.VMID, drv storage.Driver, d move.Disk,
	build func(context.Context) (storage.Volume, error),
) (storage.Volume, error) {
	defer l.receiving(id)()
	parts := d.Storage + ":@" + leftParts
	if !drv.Features().Shared { // where another node may take the name
		if err := l.add(id, parts); err != nil {
			return storage.Volume{}, err
		}
		named := ""
		ctx = storage.WithNaming(ctx, func(volume string) error {
			taken := named
			named = volume + "@" + leftNew
			return l.replace(id, taken, named)
		})
	}
	v, err := build(ctx)
	if err == nil {
		err = l.replace(id, v.ID+"@"+leftNew, l.noteOf(ctx, move.Disk{Volume: v.ID, State: d.State}))
	}
	return v, errors.Join(err, l.remove(id, parts))
}

// noteOf is leftCopy with the volume's identity, if it has one: "VOLUME@[MOMENT]=IDENTITY". A user may reuse the name
// before the cleanup runs. If the lookup fails, IDENTITY is empty, and the volume is kept.
func (l *Leftovers) noteOf(ctx context.Context, x move.Disk) string {
	identity, err := l.Storages.Identity(context.WithoutCancel(ctx), x.Volume)
	if identity == "" && err == nil {
		return leftCopy(x)
	}
	volume, moment := splitLeft(leftCopy(x))
	return volume + "@" + moment + "=" + identity
}

// splitLeft returns the volume and the moment of a note.
func splitLeft(noted string) (volume, moment string) {
	volume, moment, _ = strings.Cut(noted, "@")
	moment, _, _ = strings.Cut(moment, "=")
	return volume, moment
}

// isReplaced reports whether the volume of a note may be another one of the same name. If the note has no identity,
// that is assumed on shared storage, where other nodes can reuse the name while this one is down.
func (l *Leftovers) isReplaced(ctx context.Context, drv storage.Driver, noted string) (bool, error) {
	volume, rest, _ := strings.Cut(noted, "@")
	_, identity, known := strings.Cut(rest, "=")
	if !known && !drv.Features().Shared {
		return false, nil
	}
	return l.Storages.IsReplaced(ctx, volume, identity)
}

// hasPlain reports whether a volume is noted for a guest, without a moment.
func (l *Leftovers) hasPlain(id model.VMID, volume string) (bool, error) {
	all, err := l.volumes(id)
	return slices.ContainsFunc(all, func(noted string) bool {
		v, moment := splitLeft(noted)
		return v == volume && moment == ""
	}), err
}

// isCreated reports whether a volume may be from create, or from a user. A replica is not.
func isCreated(ctx context.Context, drv storage.Driver, volume string) (bool, error) {
	r, ok := drv.(storage.Replicator)
	if !ok {
		return true, nil
	}
	l, err := r.Lineage(ctx, volume)
	if errors.Is(err, storage.ErrNotFound) {
		return false, nil
	}
	return err == nil && !l.Replica, err
}
