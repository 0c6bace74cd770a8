package migration

import (
	"context"
	"errors"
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
			return errors.Join(l.remove(id, taken), l.add(id, named))
		})
	}
	v, err := build(ctx)
	if err == nil {
		err = l.add(id, l.noteOf(ctx, move.Disk{Volume: v.ID, State: d.State}))
	}
	if err == nil {
		err = l.remove(id, v.ID+"@"+leftNew)
	}
	return v, errors.Join(err, l.remove(id, parts))
}

// noteOf is leftCopy. For the state of a TPM on shared storage, whose name a user may reuse while this node is down, it
// appends "=" and the volume's identity.
func (l *Leftovers) noteOf(ctx context.Context, x move.Disk) string {
	if name, _, _ := strings.Cut(x.Volume, ":"); !x.State || !l.Storages.Shared(name) {
		return leftCopy(x)
	}
	identity, _ := l.Storages.Identity(context.WithoutCancel(ctx), x.Volume) // without one, the volume is kept
	return leftCopy(x) + "=" + identity
}

// isNeededState reports whether a volume that was noted with leftState is in use, or another one of the same name.
func (l *Leftovers) isNeededState(ctx context.Context, id model.VMID, volume, moment string) (bool, error) {
	name, _, _ := strings.Cut(volume, ":")
	if _, identity, known := strings.Cut(moment, "="); known || l.Storages.Shared(name) {
		replaced, err := l.Storages.IsReplaced(ctx, volume, identity)
		if replaced {
			l.Log.Warn("keeping a volume that may only have the name of an old TPM state", "volume", volume)
		}
		if err != nil || replaced {
			return replaced, err
		}
	}
	return l.namedAnywhere(ctx, id, volume)
}

// isCreated reports whether a volume that was noted with leftNew may be from create. A replica is not.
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
