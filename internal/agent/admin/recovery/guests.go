package recovery

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/generation"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// kill kills a guest through its cgroup. It needs no connection to the process, which may be frozen. A killed process
// runs no more of its own code, even if a storage delays its exit.
func (w *Watcher) kill(id model.VMID) (killed bool, err error) {
	group := sys.Cgroup(w.Paths.CgroupOf(id.String()))
	if killed, err = group.Populated(); killed {
		err = group.Kill()
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, fmt.Errorf("stop guest %s: %w", id, err)
	}
	return killed, nil
}

// stopSharedGuests kills this node's guests that can write to shared storage. It is called once a later generation, a
// cluster rebuilt by a recovery or restore, has superseded the node's. It does nothing if the recovery named the node
// as a survivor, because the new generation then knows that the guests are here. The caller kills the HA-managed
// guests.
func (w *Watcher) stopSharedGuests() {
	if slices.Contains(w.Successor().Survivors, w.Node) {
		return
	}
	b, storageCfgErr := w.markers()
	ids := slices.AppendSeq(w.Processes.UnknownIDs(), maps.Keys(w.Processes.List()))
	for _, id := range (state.Guests{Node: w.Node, Cache: w.Cache}).Of(w.Node) {
		if !slices.Contains(ids, id) { // a stopped container may be mounted
			ids = append(ids, id)
		}
	}
	for _, id := range ids {
		if disks := w.disksOf(id); storageCfgErr == nil && len(b.storagesWrittenBy(disks)) == 0 {
			continue
		}
		if killed, err := w.kill(id); err != nil {
			w.Log.Error("a guest still has access to shared storage", "vmid", id, "err", err)
		} else if killed {
			w.Log.Warn("stopped a guest on shared storage, which the recovered cluster may start", "vmid", id)
		}
	}
}

// GuardState is the state of the guard, the daemon that freezes HA-managed guests when the node's lease expires, before
// the node's first lease renewal in a new generation. The epoch is a counter that rises each time the node is fenced.
type GuardState struct {
	Epoch uint64
	// Protects reports whether a guest is registered with the guard, and may therefore be frozen.
	Protects func(model.VMID) bool
}

// TakeOver claims the storages for a generation that this node has just installed, and stops the node's guests that the
// earlier generation may have run elsewhere. It must complete before the node renews its lease, which resumes frozen
// guests. It can be repeated.
func (w *Watcher) TakeOver(ctx context.Context, p *Pending, guardState GuardState, logf guest.Logf) error {
	snap := w.Cache.Snapshot()
	own, err := generationIn(snap)
	if err != nil {
		return err
	}
	b, storageCfgErr := w.markers()
	fenceEpochs, failed := forEachParallel(b.storageNames(), func(name string) (uint64, error) {
		if _, err := w.advanceClaim(ctx, b, name); err != nil {
			return 0, err
		}
		// the first call has written this generation's claim; the second reads the other generations' markers
		if _, err := w.advanceClaim(ctx, b, name); err != nil {
			return 0, err
		}
		return b.fenceEpoch(ctx, name, w.Node)
	})
	if w.Successor() != nil {
		return nil // a later generation exists; the caller ends this node's membership
	}
	for _, name := range slices.Sorted(maps.Keys(failed)) {
		logf("WARN: guests start on storage %s only when it can be claimed: %v", name, failed[name])
	}
	for _, g := range (state.Guests{Node: w.Node, Cache: w.Cache}).Local() {
		why := ""
		// a key under IntentPrefix is the record of a migration in progress
		if _, migrating := snap.Get(model.IntentPrefix + g.ID.String()); migrating {
			why = "it was being migrated"
		}
		for _, name := range b.storagesWrittenBy(g.Config.Disks()) {
			_, checked := fenceEpochs[name]
			if guardState.Protects(g.ID) && (!checked || p.EarlierRelease && !b.isFileBased(name)) {
				why = "storage " + name + " cannot show whether a lost node has taken it over"
			}
		}
		if guardState.Protects(g.ID) && (storageCfgErr != nil || g.Err != nil) {
			why = "its storages are unknown"
		}
		if why == "" {
			continue
		}
		if killed, err := w.kill(g.ID); err != nil {
			return err
		} else if killed {
			logf("WARN: stopped guest %s, because %s", g.ID, why)
		}
	}
	return w.setEpoch(ctx, own, guardState, slices.Max(slices.AppendSeq([]uint64{0}, maps.Values(fenceEpochs))), logf)
}

// firstWriteTimeout is how long a new single-member store may take to elect its leader and accept a write.
const firstWriteTimeout = 15 * time.Second

// setEpoch keeps the node's epoch, so that the guard resumes its guests, or raises it, so that the guard kills them.
// markerEpoch is the highest epoch in the node's fence markers, the records on shared storage that tell it that it was
// fenced.
func (w *Watcher) setEpoch(
	ctx context.Context, own generation.Generation, guardState GuardState, markerEpoch uint64, logf guest.Logf,
) error {
	key := model.LivePrefix + w.Node
	return state.RetryNoQuorum(ctx, w.Profile.Stretch(firstWriteTimeout), func() error {
		rec, err := storecache.Read[model.Live](ctx, w.Store, key)
		if err != nil || rec.Revision == 0 { // after a restore, the node registers above all earlier epochs
			return err
		}
		live := rec.Value
		live.Epoch = max(live.Epoch, guardState.Epoch)
		if !generation.MayResume(live.Epoch, markerEpoch) {
			live.Epoch = max(own.FirstEpoch(), markerEpoch)
			logf("WARN: the lost nodes had fenced this node, so its HA-managed guests are restarted")
		}
		_, err = w.Store.Txn(ctx, store.Txn{
			If:   []store.Cond{{Key: key, Revision: rec.Revision}},
			Then: []store.Op{store.Put(key, state.MustJSON(live))},
		})
		if errors.Is(err, store.ErrConflict) { // the conflict is with an earlier try whose response was lost; retry
			return store.ErrNoQuorum
		}
		return err
	})
}
