package migration

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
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
	ctx context.Context, id model.VMID, drv storage.Driver, d qemumigrate.Disk,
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
		err = l.replace(id, v.ID+"@"+leftNew, l.noteOf(ctx, qemumigrate.Disk{Volume: v.ID, State: d.State}))
	}
	return v, errors.Join(err, l.remove(id, parts))
}

// noteOf is leftCopy with the volume's identity, if it has one: "VOLUME@[MOMENT]=IDENTITY". A user may reuse the name
// before the cleanup runs. If the lookup fails, IDENTITY is empty, and the volume is kept.
func (l *Leftovers) noteOf(ctx context.Context, x qemumigrate.Disk) string {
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

// isReplaced reports whether the volume of a note may be another one of the same name, or have been overwritten. If the
// note has no identity, that is assumed on shared storage, where other nodes can reuse the name while this one is down.
func (l *Leftovers) isReplaced(ctx context.Context, id model.VMID, drv storage.Driver, noted, moment string) (bool, error) {
	volume, rest, _ := strings.Cut(noted, "@")
	_, identity, known := strings.Cut(rest, "=")
	if known || drv.Features().Shared {
		if replaced, err := l.Storages.IsReplaced(ctx, volume, identity); replaced || err != nil {
			return replaced, err
		}
	}
	info, err := os.Stat(l.file(id))
	if err != nil {
		return false, err
	}
	evidence := storages.ByName
	if moment != "" {
		evidence = storages.BySync
	} else if known {
		evidence = storages.ByIdentity
	}
	return l.Storages.IsForeign(ctx, volume, info.ModTime(), evidence)
}

// markActive records that a migration which this agent has noted lasted until now, and whether it may go on.
func (l *Leftovers) markActive(id model.VMID, continues bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.moving[id] {
		_ = unix.Utimes(l.file(id), nil) // by the volumes' clock; a failure only keeps more
	}
	if !continues {
		delete(l.moving, id)
	}
}

// keepTime returns a function that gives a guest's file of notes its present modification time again.
func (l *Leftovers) keepTime(id model.VMID) (restore func()) {
	info, err := os.Stat(l.file(id))
	return func() {
		if err == nil {
			_ = os.Chtimes(l.file(id), time.Time{}, info.ModTime()) // it may be gone
		}
	}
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
