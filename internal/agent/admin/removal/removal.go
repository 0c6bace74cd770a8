// Package removal removes a lost node that still owns guests, and restores or discards those guests. The removal
// orphans them: it moves each configuration into a model.Orphan record, which belongs to no node.
//
// Invariant: a removal starts no guest, so it is safe even if the node is only partitioned. It records for each guest
// whether the guest is known to have stopped. A restore that could create a second writer of a disk needs that record
// or the operator's confirmation. Neither step deletes a volume. Start reading with [Service.ForceRemove].
package removal

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/agent/ha/failover"
	"sauh.dev/sauh/internal/agent/ha/fencing"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

// Deps are the dependencies of [Service].
type Deps struct {
	Node            string
	Store           store.Store
	Cache           *storecache.Cache
	Storages        *storages.Service
	Liveness        guest.Observer
	LivenessSignals func(node string) []fence.Sign
	Failovers       *failover.Service
	Protector       *guest.Protector
	Resources       *guest.Resources
	Tasks           guest.Tasks
	TakeoverDelay   time.Duration // how long after a node's last lease renewal its guests may be recovered
	// RemoveNode removes an offline node that owns no guests.
	RemoveNode func(ctx context.Context, node string) error
	// RemoveHA and RemoveJob are api.HA's HARemove and api.Replications' RemoveReplication.
	RemoveHA  func(ctx context.Context, sid string, purge bool) error
	RemoveJob func(ctx context.Context, id string, keep, force bool) error
}

// Service implements api.Removal.
type Service struct{ Deps }

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service { return &Service{Deps: d} }

// These limits keep a transaction below the store's maximum of 1,024 operations and 1.5 MiB.
const (
	batchKeys  = 800
	batchBytes = 512 << 10
)

// pollInterval is how often a removal checks whether the node's lease has expired.
const pollInterval = 100 * time.Millisecond

// ForceRemove implements api.Removal.
func (s *Service) ForceRemove(ctx context.Context, node string) (string, error) {
	if err := s.checkOffline(node); err != nil {
		return "", err
	}
	return s.Tasks.List.Start(ctx, "delnode", node, func(ctx context.Context, t *task.Task) error {
		if err := s.orphanGuests(ctx, node, t.Logf); err != nil {
			return err
		}
		if err := s.RemoveNode(ctx, node); err != nil {
			return err
		}
		t.Logf("node %s removed from the cluster", node)
		return nil
	})
}

func (s *Service) checkOffline(node string) error {
	switch {
	case node == s.Node:
		return model.Invalidf("node", "%s is the local node; use `sauh cluster leave`", node)
	case s.Liveness.Online(node):
		return membership.OnlineError(node)
	}
	return model.ValidateNodeName(node)
}

// orphanGuests fences the node, and replaces the configuration of each of its guests with an orphan record.
func (s *Service) orphanGuests(ctx context.Context, node string, logf guest.Logf) error {
	what := "remove node " + node
	if err := state.AwaitCached(ctx, s.Store, s.Cache, model.NodePrefix+node); err != nil {
		return state.WriteError(what, store.ErrNoQuorum)
	}
	guests := state.GuestsBelow(s.Cache.Snapshot(), node+"/")
	if len(guests) == 0 {
		return nil
	}
	live, err := s.fence(ctx, node, logf)
	if err != nil {
		return err
	}
	allStopped := live.Value.CleanShutdown || s.Failovers.ConfirmPowerOff(ctx, guests[0], false, logf) == nil
	for conflicts := 0; conflicts < state.EditTries; {
		txn, ids := orphanTxn(s.Cache.Snapshot(), node, live, allStopped)
		if len(ids) == 0 {
			return nil
		}
		_, err := s.Store.Txn(ctx, txn)
		switch {
		case err == nil:
			conflicts = 0
			logf("orphaned guests %s", state.JoinIDs(ids))
		case errors.Is(err, store.ErrConflict):
			conflicts++
		default:
			return fmt.Errorf("%w; run the command again to continue", state.WriteError(what, err))
		}
		if err := state.AwaitCached(ctx, s.Store, s.Cache, model.LivePrefix+node); err != nil {
			return err
		}
		if current, _ := s.Cache.Snapshot().Get(model.LivePrefix + node); current.ModRevision != live.Revision {
			return model.Errorf(model.ErrConflict, "node %s is responding again and was not removed; "+
				"see `sauh vm orphan list`, and return its guests with "+
				"`sauh vm orphan restore --from %[1]s --to %[1]s`", node)
		}
	}
	return state.WriteError(what, store.ErrConflict)
}

// fence waits until the node's lease has expired and HA has had time to recover the node's guests. It then marks the
// node's liveness record (model.Live) as fenced, unless the node has shut down cleanly, and returns the record. If a
// fenced node returns, it kills its HA-managed guests before it renews its lease.
func (s *Service) fence(
	ctx context.Context, node string, logf guest.Logf,
) (live storecache.Record[model.Live], err error) {
	key := model.LivePrefix + node
	if _, registered := s.Cache.Snapshot().Get(key); !registered {
		return live, nil
	}
	ctx, cancel := context.WithTimeout(ctx, 5*s.TakeoverDelay+time.Minute)
	defer cancel()
	began := sys.BootTime()
	for logged := false; ; wait.Sleep(ctx, pollInterval) {
		if err := s.checkOffline(node); err != nil {
			return live, err
		}
		verdict, unresponsiveFor := s.Liveness.Verdict(node)
		if ctx.Err() != nil {
			return live, model.Errorf(model.ErrBusy, "node %s may still be running guests: %s; retry later",
				node, verdict.Reason)
		}
		awaitingHA := unresponsiveFor < 2*s.TakeoverDelay && ownsSelfFencedGuest(s.Cache.Snapshot(), node)
		// The last heartbeat of a node that was powered off can be later than its last renewal.
		lastSeen := s.lastSeen(node)
		seenRecently := lastSeen != 0 && sys.BootTime()-lastSeen < s.TakeoverDelay
		if seenRecently && lastSeen > began && !verdict.Live.CleanShutdown {
			return live, model.Errorf(model.ErrBusy, "node %s is still running: it is sending heartbeats; "+
				"power it off, or repair its connection to the cluster", node)
		}
		if !verdict.TakeoverAllowed || !verdict.Live.CleanShutdown &&
			(unresponsiveFor < s.TakeoverDelay || awaitingHA || seenRecently) {
			if !logged {
				logf("waiting for the lease of node %s to expire, and for HA to recover its guests", node)
			}
			logged = true
			continue
		}
		live = storecache.Record[model.Live]{Value: verdict.Live, Revision: verdict.Revision}
		if verdict.Live.CleanShutdown || verdict.Live.Fenced {
			return live, nil
		}
		live.Value = lease.Fence(verdict.Live, s.Node)
		live.Revision, err = s.Store.Txn(ctx, store.Txn{
			If:   []store.Cond{{Key: key, Revision: verdict.Revision}},
			Then: []store.Op{store.Put(key, state.MustJSON(live.Value))},
		})
		// on a conflict, retry: the node has renewed its lease, or the HA manager has fenced it
		if !errors.Is(err, store.ErrConflict) {
			return live, state.WriteError("mark node "+node+" as fenced", err)
		}
	}
}

// lastSeen returns when the node last sent a heartbeat or renewed its lease, or 0 if it never has.
func (s *Service) lastSeen(node string) (at time.Duration) {
	for _, signal := range s.LivenessSignals(node) {
		at = max(at, signal.At)
	}
	return at
}

func isSelfFencedOn(snap storecache.Snapshot, id model.VMID, node string) bool {
	// The guest's protection record names the node whose guard (its self-fencing daemon) freezes the guest when the
	// lease expires. A record that cannot be decoded names no node.
	protected, _ := storecache.Get[model.Protected](snap, model.ProtectedPrefix+id.String())
	return protected.Value.Node == node
}

func ownsSelfFencedGuest(snap storecache.Snapshot, node string) bool {
	return slices.ContainsFunc(state.GuestsBelow(snap, node+"/"), func(g state.Guest) bool {
		return isSelfFencedOn(snap, g.ID, node)
	})
}

// orphanTxn returns a transaction that orphans as many of the node's guests as fit into it. The transaction fails if
// the node's liveness record has changed. allStopped means that none of the node's guests is running.
func orphanTxn(
	snap storecache.Snapshot, node string, live storecache.Record[model.Live], allStopped bool,
) (txn store.Txn, ids []model.VMID) {
	txn.If = []store.Cond{{Key: model.LivePrefix + node, Revision: live.Revision}}
	size, now := 0, time.Now().Unix()
	for kv := range snap.All(model.ConfigPrefix + "nodes/" + node + "/") {
		_, id, ok := state.GuestAt(snap, kv.Key)
		if !ok {
			continue
		}
		if size += len(kv.Value); len(ids) > 0 && (size > batchBytes || len(txn.If) > batchKeys) {
			break
		}
		// If the guest has a migration record (model.Intent), it may already be running on the migration's target.
		_, migrating := snap.Get(model.IntentPrefix + id.String())
		orphan := model.Orphan{
			VMID: id, Kind: model.KindOfKey(kv.Key), Node: node, At: now, Config: kv.Value, Epoch: live.Value.Epoch,
			Identity: state.IdentityIn(snap, id),
			Stopped:  !migrating && (allStopped || live.Revision != 0 && isSelfFencedOn(snap, id, node)),
		}
		addChanges(&txn, snap, orphan.Changes())
		ids = append(ids, id)
	}
	return txn, ids
}

// addChanges adds writes to a transaction, on the condition that their keys are still as in snap.
func addChanges(txn *store.Txn, snap storecache.Snapshot, changes []model.KeyChange) {
	for _, c := range changes {
		old, exists := snap.Get(c.Key)
		txn.If = append(txn.If, store.Cond{Key: c.Key, Revision: old.ModRevision})
		switch {
		case c.Value != nil:
			txn.Then = append(txn.Then, store.Put(c.Key, c.Value))
		case exists:
			txn.Then = append(txn.Then, store.Delete(c.Key))
		}
	}
}

// commit applies the changes that plan derives from the current state of the store. After a conflict, it calls plan
// again and retries.
func (s *Service) commit(
	ctx context.Context, what string, plan func(storecache.Snapshot) ([]model.KeyChange, error),
) error {
	for range state.EditTries {
		if err := state.AwaitCached(ctx, s.Store, s.Cache, model.ClusterKey); err != nil {
			return err
		}
		snap := s.Cache.Snapshot()
		changes, err := plan(snap)
		if err != nil {
			return err
		}
		var txn store.Txn
		if addChanges(&txn, snap, changes); len(txn.Then) == 0 {
			return nil
		}
		revision, err := s.Store.Txn(ctx, txn)
		if err == nil {
			return s.Cache.Await(ctx, revision)
		}
		if !errors.Is(err, store.ErrConflict) {
			return state.WriteError(what, err)
		}
	}
	return state.WriteError(what, store.ErrConflict)
}

// CleanUp is called after a node has been removed. It deletes the state that a later node of the same name must not
// inherit, and replaces the key that authenticates heartbeats, because the removed node knows it.
func (s *Service) CleanUp(ctx context.Context, node string) error {
	stale := []model.KeyChange{fencing.NewHeartbeatKey()}
	for _, key := range model.NodeStateKeys(node) {
		stale = append(stale, model.KeyChange{Key: key})
	}
	// A record that cannot be decoded is skipped. It cannot make a replica count as usable.
	syncs, _ := storecache.List[model.ReplicationState](s.Cache.Snapshot(), model.ReplicationPrefix)
	for job, sync := range syncs {
		if sync.Value.Target == node {
			stale = append(stale, model.KeyChange{Key: model.ReplicationPrefix + job})
		}
	}
	for changes := range slices.Chunk(stale, batchKeys) {
		err := s.commit(ctx, "delete the state of node "+node,
			func(storecache.Snapshot) ([]model.KeyChange, error) { return changes, nil })
		if err != nil {
			return err
		}
	}
	return nil
}
