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

// These tags take the place of the snapshot in a [Leftovers] entry while a volume is being created. They are not valid
// snapshot names.
const (
	tagNew   = "!new"   // follows the ID that the volume is about to get
	tagParts = "!parts" // follows the name of a storage that may hold an incomplete image
)

// create calls build to create the volume for an incoming disk, and records it. Each entry is written before what it
// describes exists, so a killed agent (the per-node daemon) leaks nothing. Only Storage and TPMState of the disk are
// used.
func (l *Leftovers) create(
	ctx context.Context, id model.VMID, drv storage.Driver, d qemumigrate.Disk,
	build func(context.Context) (storage.Volume, error),
) (storage.Volume, error) {
	defer l.beginReceive(id)()
	parts := d.Storage + ":@" + tagParts
	if !drv.Features().Shared { // on a shared storage, another node may take the name
		if err := l.add(id, parts); err != nil {
			return storage.Volume{}, err
		}
		named := ""
		ctx = storage.WithNameRecorder(ctx, func(volume string) error {
			previous := named
			named = volume + "@" + tagNew
			return l.replace(id, previous, named)
		})
	}
	v, err := build(ctx)
	if err == nil {
		err = l.replace(id, v.ID+"@"+tagNew, l.entryOf(ctx, qemumigrate.Disk{Volume: v.ID, TPMState: d.TPMState}))
	}
	return v, errors.Join(err, l.remove(id, parts))
}

// entryOf is like leftoverEntry, but appends the volume's identity (see storages.Service.Identity) if it has one:
// "VOLUME@[SNAPSHOT]=IDENTITY". That detects a user's reuse of the name before the cleanup runs. If the lookup fails,
// IDENTITY is empty, and the volume is kept.
func (l *Leftovers) entryOf(ctx context.Context, x qemumigrate.Disk) string {
	identity, err := l.Storages.Identity(context.WithoutCancel(ctx), x.Volume)
	if identity == "" && err == nil {
		return leftoverEntry(x)
	}
	volume, snapshot := splitEntry(leftoverEntry(x))
	return volume + "@" + snapshot + "=" + identity
}

// splitEntry returns the volume and the snapshot of an entry.
func splitEntry(entry string) (volume, snapshot string) {
	volume, snapshot, _ = strings.Cut(entry, "@")
	snapshot, _, _ = strings.Cut(snapshot, "=")
	return volume, snapshot
}

// isReplaced reports whether the volume of an entry may be another one of the same name, or have been overwritten. If
// the entry has no identity, that is assumed on shared storage, where other nodes can reuse the name while this one is
// down.
func (l *Leftovers) isReplaced(
	ctx context.Context, id model.VMID, drv storage.Driver, entry, snapshot string,
) (bool, error) {
	volume, rest, _ := strings.Cut(entry, "@")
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
	if snapshot != "" {
		evidence = storages.BySync
	} else if known {
		evidence = storages.ByIdentity
	}
	return l.Storages.IsForeign(ctx, volume, info.ModTime(), evidence)
}

// markActive updates the modification time of a guest's file of entries, if this agent is migrating the guest; see
// Leftovers.migrating. continues is false if the migration has ended.
func (l *Leftovers) markActive(id model.VMID, continues bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.migrating[id] {
		// nil uses the clock that also stamps the volumes; after a failure, more volumes are kept
		_ = unix.Utimes(l.file(id), nil)
	}
	if !continues {
		delete(l.migrating, id)
	}
}

// preserveModTime returns a function that restores the current modification time of a guest's file of entries.
func (l *Leftovers) preserveModTime(id model.VMID) (restore func()) {
	info, err := os.Stat(l.file(id))
	return func() {
		if err == nil {
			_ = os.Chtimes(l.file(id), time.Time{}, info.ModTime()) // the file may have been deleted
		}
	}
}

// hasEntryWithoutSnapshot reports whether a volume is recorded for a guest, without a snapshot.
func (l *Leftovers) hasEntryWithoutSnapshot(id model.VMID, volume string) (bool, error) {
	all, err := l.volumes(id)
	return slices.ContainsFunc(all, func(entry string) bool {
		v, snapshot := splitEntry(entry)
		return v == volume && snapshot == ""
	}), err
}

// isNonReplica returns false if a volume is a replica or is known not to exist. Any other volume may have been created
// by create or by a user.
func isNonReplica(ctx context.Context, drv storage.Driver, volume string) (bool, error) {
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
