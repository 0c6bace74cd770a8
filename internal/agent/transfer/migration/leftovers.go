package migration

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/journal"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// LeftoversDeps are the dependencies of [Leftovers].
type LeftoversDeps struct {
	Dir, Node string
	Log       *slog.Logger
	Store     store.Store
	Storages  *storages.Service
	Locks     *guest.Locks
}

// Leftovers cleans up the local volumes of which two copies exist during a migration. The source records its volumes
// before the migration, and unused ones after it (see Source.recordLeftovers). The target records the volumes that it
// creates.
//
// Both apply one rule, whichever process failed: a recorded volume is kept if this node owns the guest and its
// configuration names the volume. Otherwise nothing can use it any more, so it is deleted, or becomes a replica again
// if it was recorded with a snapshot (see leftoverEntry). Nothing is decided while a migration record (model.Intent)
// exists in the store.
//
// Such a recorded volume is a leftover. A left-behind volume is something else: it stayed on a failed node when HA
// recovered its guest elsewhere, so it has the only copy of its data and is always kept (see pruneLeftBehind).
//
// The entries are kept in one file for each guest, which survives a reboot.
type Leftovers struct {
	LeftoversDeps

	mu sync.Mutex // held while a file of entries is read and written
	// guests has a lock for each guest, which is read-locked while a volume is received, and locked by clear.
	guests map[model.VMID]*sync.RWMutex
	// finalMarks maps "VOLUME@SNAPSHOT" to the mark (snapshot name and ID) that identifies the volume's content at the
	// switchover. It is not persistent, because the volume may lose its last writes in a crash.
	finalMarks map[string]storage.Mark
	// migrating has the guests for which this run of the agent (the per-node daemon) has added entries and whose
	// migration it has not yet seen end. The modification time of a guest's file of entries is when that was last true.
	// A volume that was written later may hold a user's data, and is kept.
	migrating map[model.VMID]bool
}

var errReceiving = model.Errorf(storage.ErrInUse, "a volume of the guest is still being received")

// NewLeftovers returns a new [Leftovers]. It starts nothing.
func NewLeftovers(d LeftoversDeps) *Leftovers {
	return &Leftovers{
		LeftoversDeps: d, guests: map[model.VMID]*sync.RWMutex{}, finalMarks: map[string]storage.Mark{},
		migrating: map[model.VMID]bool{},
	}
}

func (l *Leftovers) guest(id model.VMID) *sync.RWMutex {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.guests[id] == nil {
		l.guests[id] = new(sync.RWMutex)
	}
	return l.guests[id]
}

// beginReceive blocks clear for a guest until done is called. The cleanup of a failed migration would otherwise act on
// a volume of the next attempt, which has the same name.
func (l *Leftovers) beginReceive(id model.VMID) (done func()) {
	g := l.guest(id)
	g.RLock()
	return g.RUnlock
}

// setFinalMark records the mark of an entry's volume at the switchover, with which the volume can become a replica once
// its guest has left.
func (l *Leftovers) setFinalMark(entry string, at storage.Mark) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.finalMarks[entry] = at
}

// remove deletes an entry.
func (l *Leftovers) remove(id model.VMID, entry string) error {
	defer l.preserveModTime(id)()
	return l.edit(id, func(all []string) []string {
		volume, snapshot := splitEntry(entry)
		delete(l.finalMarks, volume+"@"+snapshot)
		return slices.DeleteFunc(all, func(v string) bool { return v == entry })
	})
}

func (l *Leftovers) records() journal.Journal[[]string] {
	return journal.Journal[[]string]{Dir: l.Dir, Suffix: ".json"}
}

func (l *Leftovers) file(id model.VMID) string { return l.records().Of(id).Path }

// volumes returns the entries of a guest.
func (l *Leftovers) volumes(id model.VMID) ([]string, error) {
	all, _, err := l.records().Of(id).Get()
	if err != nil {
		return nil, fmt.Errorf("find leftover volumes of guest %s: %w", id, err)
	}
	return all, nil
}

// add records a volume. The caller holds the guest's lock, or has called beginReceive.
func (l *Leftovers) add(id model.VMID, volume string) error {
	return l.edit(id, func(all []string) []string {
		if l.migrating[id] = true; slices.Contains(all, volume) {
			return all
		}
		return append(all, volume)
	})
}

// replace replaces an entry atomically.
func (l *Leftovers) replace(id model.VMID, old, entry string) error {
	return l.edit(id, func(all []string) []string {
		l.migrating[id] = true
		return append(slices.DeleteFunc(all, func(v string) bool { return v == old || v == entry }), entry)
	})
}

func (l *Leftovers) edit(id model.VMID, f func([]string) []string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	all, err := l.volumes(id)
	if err != nil {
		return err
	}
	if all = f(all); len(all) == 0 {
		return l.records().Of(id).Delete()
	}
	return l.records().Of(id).Put(all)
}

// clear applies the rule of [Leftovers] to each of a guest's entries, and removes those that it has handled. The caller
// holds the guest's lock.
func (l *Leftovers) clear(ctx context.Context, id model.VMID, logf func(string, ...any)) error {
	g := l.guest(id)
	if !g.TryLock() {
		return errReceiving
	}
	defer g.Unlock()
	all, err := l.volumes(id)
	if err != nil || len(all) == 0 {
		return err
	}
	unlimited := context.WithoutCancel(ctx)
	ctx, cancel := context.WithTimeout(unlimited, l.Storages.Timeout())
	defer cancel()
	if _, err := l.Store.Get(ctx, model.IntentPrefix+id.String(),
		store.Linearizable); !errors.Is(err, store.ErrNotFound) {
		return err // nil if the guest is migrating
	}
	l.markActive(id, false)
	conf, err := state.GuestEditor{Node: l.Node, Store: l.Store}.Read(ctx, id)
	if err != nil && !errors.Is(err, model.ErrNotFound) {
		return err
	}
	failover, err := storecache.Read[model.Failover](ctx, l.Store, model.FailoverKey(id, l.Node))
	if err != nil {
		return err
	}
	leftBehind, err := storecache.Read[map[string]string](ctx, l.Store, model.LeftBehindKey(id, l.Node))
	if err != nil {
		return err
	}
	var errs []error
	for _, entry := range all {
		volume, _ := splitEntry(entry)
		// The guest did not migrate with this volume, but failed over without it when this node was lost. The volume
		// has writes that exist nowhere else, and package failover keeps it. It is either a replicated disk that has
		// not yet been saved under a new name (Settled), or was dropped from the configuration (Left, leftBehind).
		hasUniqueWrites := conf == nil && (!failover.Value.Settled && slices.Contains(failover.Value.Volumes, volume) ||
			isLeftBehind(failover.Value.Left, volume) || isLeftBehind(leftBehind.Value, volume))
		if hasUniqueWrites {
			logf("keeping %s: it contains writes that the guest's current disk does not have", volume)
		} else if err := l.cleanVolume(unlimited, id, conf, entry, logf); err != nil {
			errs = append(errs, fmt.Errorf("cannot clean up %s: %w", entry, err))
			continue
		}
		errs = append(errs, l.remove(id, entry))
	}
	return errors.Join(errs...)
}

// isLeftBehind reports whether a volume is in one of the configuration lines that an HA recovery has dropped, because
// their volumes stayed on the failed node.
func isLeftBehind(lines map[string]string, volume string) bool {
	for _, line := range lines {
		if state.LeftVolume(line) == volume {
			return true
		}
	}
	return false
}

// cleanVolume deletes the volume of an entry or turns it back into a replica, unless conf or another guest's
// configuration names it. conf is the guest's configuration on this node, or nil. In place of a snapshot,
// an entry may have a tag that says what kind of leftover it is.
func (l *Leftovers) cleanVolume(
	ctx context.Context, id model.VMID, conf *pveconf.Guest, entry string, logf func(string, ...any),
) error {
	ctx, cancel := storage.WithStallTimeout(ctx, storage.StallTimeout)
	defer cancel()
	volume, snapshot := splitEntry(entry)
	if conf != nil && conf.References(volume) || l.Storages.UserOf(volume, id) != "" {
		return nil
	}
	name, _, _ := strings.Cut(volume, ":")
	drv, err := l.Storages.Driver(name)
	if err != nil {
		return err
	}
	switch snapshot {
	case tagParts:
		if r, ok := drv.(storage.PartRemover); ok && !drv.Features().Shared {
			return r.RemoveParts(ctx, id)
		}
		return nil
	case tagNew:
		if created, err := isNonReplica(ctx, drv, volume); !created {
			return err
		}
		snapshot = ""
	}
	if snapshot == tagTPMState {
		if needed, err := l.isReferencedOnAnyNode(ctx, id, volume); err != nil || needed {
			return err
		}
		snapshot = ""
	} else if drv.Features().Shared { // the storage has become shared since, so another node may use the volume
		return nil
	}
	if replaced, err := l.isReplaced(ctx, id, drv, entry, snapshot); err != nil {
		return err
	} else if replaced {
		if nonReplica, err := isNonReplica(ctx, drv, volume); !nonReplica { // a replica needs no warning
			return err
		}
		logf("WARN: keeping volume %s, because it may be another one of the same name or have other data; "+
			"if it is not needed, run `sauh storage free %[1]s` on node %s", volume, l.Node)
		return nil
	}
	if snapshot != "" {
		err := l.keepAsReplica(ctx, drv, entry, logf)
		if err == nil {
			logf("keeping %s as a replica of the guest's disk", volume)
		}
		if !errors.Is(err, storage.ErrNotFound) {
			return err
		}
	}
	storage.Phase(ctx, model.PhaseDelete)
	err = drv.Delete(ctx, volume)
	if err == nil {
		logf("deleted %s, which was replaced by another volume", volume)
	}
	if errors.Is(err, storage.ErrNotFound) {
		return nil
	}
	return err
}

// retirer is a storage whose volumes cannot be rolled back to a sync, but can become replicas in their current state.
type retirer interface {
	Retire(ctx context.Context, volid string, at storage.Mark) error
}

// keepAsReplica makes a replica of a volume that was recorded with a snapshot. It returns storage.ErrNotFound if it
// cannot.
func (l *Leftovers) keepAsReplica(
	ctx context.Context, drv storage.Driver, entry string, logf func(string, ...any),
) error {
	volume, snapshot := splitEntry(entry)
	l.mu.Lock()
	at, known := l.finalMarks[volume+"@"+snapshot]
	l.mu.Unlock()
	if r, ok := drv.(retirer); ok && known {
		err := r.Retire(ctx, volume, at)
		if !errors.Is(err, model.ErrInvalid) {
			return err
		}
		logf("NOTE: the next sync is a full one, because %v", err)
	}
	return snapsync.Receiver{Storages: l.Storages.ReplicaStorages}.Demote(ctx, volume, snapshot)
}

// forgetReattached removes disks that are attached to the guest again from the records of what a recovery once left
// behind on this node. Those records would otherwise keep the volumes from being deleted after the migration.
func (l *Leftovers) forgetReattached(ctx context.Context, id model.VMID, disks []qemumigrate.Disk) error {
	migrating := func(line string) bool {
		return slices.ContainsFunc(disks, func(d qemumigrate.Disk) bool { return d.Volume == state.LeftVolume(line) })
	}
	key := model.FailoverKey(id, l.Node)
	failover, err := storecache.Read[model.Failover](ctx, l.Store, key)
	if err != nil {
		return err
	}
	var txn store.Txn
	before := len(failover.Value.Left)
	maps.DeleteFunc(failover.Value.Left, func(_, line string) bool { return migrating(line) })
	if failover.Value.Settled && len(failover.Value.Left) < before {
		txn.If = append(txn.If, store.Cond{Key: key, Revision: failover.Revision})
		txn.Then = append(txn.Then, store.Put(key, state.MustJSON(failover.Value)))
	}
	reattached := func(line state.LeftLine) bool { return line.Node == l.Node && migrating(line.Value) }
	if err := state.DropLeft(ctx, l.Store, &txn, id, reattached); err != nil {
		return err
	}
	if len(txn.Then) > 0 {
		_, err = l.Store.Txn(ctx, txn)
	}
	return err
}

// isReferencedOnAnyNode reports whether the guest's configuration names a volume, on whichever node.
func (l *Leftovers) isReferencedOnAnyNode(ctx context.Context, id model.VMID, volume string) (bool, error) {
	all, _, err := l.Store.List(ctx, model.ConfigPrefix+"nodes/", store.Linearizable)
	if err != nil {
		return false, err
	}
	for _, kv := range all {
		if _, owner, ok := model.ParseGuestConfigKey(kv.Key); !ok || owner != id {
			continue
		}
		conf, err := pveconf.ParseAt(kv.Key, kv.Value)
		if err != nil || conf.References(volume) {
			return true, err
		}
	}
	return false, nil
}

// Run retries the cleanups that could not be done at once, until ctx ends.
func (l *Leftovers) Run(ctx context.Context) {
	prune := journal.Job{Name: "left behind", Recover: func(ctx context.Context) error {
		l.pruneLeftBehind(ctx)
		return nil
	}}
	journal.Replay(ctx, journal.Policy{
		Interval: leftoversInterval, Log: l.Log, Warning: "cannot clean up volumes of a migrated guest",
	}, func() []journal.Job { return append(l.records().Jobs(l.retry), prune) })
}

func (l *Leftovers) retry(ctx context.Context, e journal.Entry[[]string]) error {
	l.markActive(e.Guest, true)
	unlock, err := l.Locks.TryLock(e.Guest, guest.LockCleanup)
	if err != nil {
		return journal.ErrPostponed // it may be migrating
	}
	defer unlock()
	err = l.clear(ctx, e.Guest, guest.LogTo(l.Log, e.Guest))
	if errors.Is(err, errReceiving) {
		return journal.ErrPostponed
	}
	return err
}

// leftoversInterval is the time between the rounds of Run.
const leftoversInterval = 10 * time.Second
