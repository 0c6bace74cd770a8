package qemumigrate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
)

func intentKey(id model.VMID) string { return model.IntentPrefix + id.String() }

// get reads a key. For a missing key, it returns a KV with revision 0.
func (d Deps) get(ctx context.Context, key string, r store.Read) (store.KV, error) {
	kv, err := d.Store.Get(ctx, key, r)
	if errors.Is(err, store.ErrNotFound) {
		return store.KV{Key: key}, nil
	}
	return kv, err
}

// guestConfig reads this node's configuration of a guest of any kind, linearizably. A missing one has revision 0.
func (d Deps) guestConfig(ctx context.Context, id model.VMID) (kv store.KV, err error) {
	for _, kind := range model.GuestKinds() {
		if kv, err = d.get(ctx, kind.ConfigKey(d.Node, id), store.Linearizable); err != nil || kv.ModRevision != 0 {
			break
		}
	}
	return kv, err
}

func getJSON[T any](ctx context.Context, d Deps, key string, r store.Read) (v T, kv store.KV, err error) {
	kv, err = d.get(ctx, key, r)
	if err != nil || kv.ModRevision == 0 {
		return v, kv, err
	}
	if err := json.Unmarshal(kv.Value, &v); err != nil {
		return v, kv, fmt.Errorf("parse %s: %w", key, err)
	}
	return v, kv, nil
}

// epoch returns a node's epoch, a counter that rises each time it is fenced, and its liveness record. It returns an
// error if the node is fenced or has never registered.
func (d Deps) epoch(ctx context.Context, node string, r store.Read) (uint64, store.KV, error) {
	live, kv, err := getJSON[model.Live](ctx, d, model.LivePrefix+node, r)
	switch {
	case err != nil:
		return 0, kv, err
	case kv.ModRevision == 0:
		return 0, kv, model.Errorf(model.ErrUnavailable, "node %s has not registered; start its agent", node)
	case live.Fenced:
		return live.Epoch, kv, model.Errorf(model.ErrUnavailable, "node %s is fenced; wait for it to return", node)
	}
	return live.Epoch, kv, nil
}

// unfencedSince reports whether a node is not fenced and still has the given epoch, so that it has not been fenced
// since it had that epoch.
func (d Deps) unfencedSince(ctx context.Context, node string, epoch uint64) (bool, error) {
	now, kv, err := d.epoch(ctx, node, store.Linearizable)
	if err != nil && kv.ModRevision == 0 && !errors.Is(err, model.ErrUnavailable) {
		return false, err
	}
	return err == nil && now == epoch, nil
}

// writeIntent writes the migration record (model.Intent), and returns it with its revision. If sent is true and the
// error is store.ErrNoQuorum, the record may have been written nevertheless.
func (d Deps) writeIntent(ctx context.Context, r Request) (in model.Intent, revision int64, sent bool, err error) {
	in = model.Intent{VMID: r.VMID, Source: d.Node, Target: r.Target, Task: r.Task}
	if in.SourceEpoch, _, err = d.epoch(ctx, d.Node, store.Linearizable); err != nil {
		return in, 0, false, err
	}
	if in.TargetEpoch, _, err = d.epoch(ctx, r.Target, store.Linearizable); err != nil {
		return in, 0, false, err
	}
	conf, err := d.guestConfig(ctx, r.VMID)
	if err == nil && conf.ModRevision == 0 {
		return in, 0, false, model.Errorf(model.ErrNotFound, "guest %s is not on node %s", r.VMID, d.Node)
	}
	if err != nil {
		return in, 0, false, err
	}
	value, err := json.Marshal(in)
	if err != nil {
		return in, 0, false, err
	}
	key := intentKey(r.VMID)
	revision, err = d.Store.Txn(ctx, store.Txn{
		If:   []store.Cond{{Key: conf.Key, Revision: conf.ModRevision}, {Key: key}},
		Then: []store.Op{store.Put(key, value)},
	})
	if errors.Is(err, store.ErrConflict) {
		err = model.Errorf(model.ErrBusy, "guest %s is already being migrated or was modified concurrently; retry",
			r.VMID)
	}
	return in, revision, true, err
}

// deleteIntent is the abort: it deletes the migration record if that has the given revision. store.ErrConflict means
// that another party has already committed or aborted.
func (d Deps) deleteIntent(ctx context.Context, id model.VMID, revision int64) error {
	key := intentKey(id)
	_, err := d.Store.Txn(ctx, store.Txn{
		If: []store.Cond{{Key: key, Revision: revision}}, Then: []store.Op{store.Delete(key)},
	})
	return err
}

// ownership is what the store (etcd) says about a guest and this node.
type ownership struct {
	intent bool // this task's migration record still exists
	owner  bool // the configuration is under this node's path
	proven bool // the process's memory is known to be current; see migrate.Facts.MemoryCurrent
}

// ownership reads the guest's ownership linearizably. It reads the migration record first: once that is gone, the
// configuration shows the final outcome.
func (d Deps) ownership(ctx context.Context, id model.VMID, n LocalState) (ownership, error) {
	in, kv, err := getJSON[model.Intent](ctx, d, intentKey(id), store.Linearizable)
	if err != nil {
		return ownership{}, err
	}
	conf, err := d.guestConfig(ctx, id)
	if err != nil {
		return ownership{}, err
	}
	o := ownership{intent: kv.ModRevision != 0 && in.Task == n.Task, owner: conf.ModRevision != 0}
	if o.intent || !o.owner || n.IntentRevision == 0 {
		return o, nil
	}
	if n.Role == migrate.RoleSource {
		o.proven = conf.CreateRevision < n.IntentRevision
		return o, nil
	}
	deleted, err := d.deletionRevision(ctx, id, n.IntentRevision)
	o.proven = err == nil && conf.CreateRevision == deleted
	if errors.Is(err, store.ErrCompacted) {
		err = nil // without the history, there is no proof
	}
	return o, err
}

// deletionRevision returns the revision that deleted the migration record of the given revision, which must be gone. It
// returns store.ErrCompacted if the store no longer has that history.
func (d Deps) deletionRevision(ctx context.Context, id model.VMID, revision int64) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	key := intentKey(id)
	for b := range d.Store.Watch(ctx, key, revision+1) {
		for _, ev := range b.Events {
			if ev.Key == key && ev.Deleted {
				return ev.ModRevision, nil
			}
		}
		if b.Err != nil {
			return 0, fmt.Errorf("watch %s: %w", key, b.Err)
		}
	}
	return 0, fmt.Errorf("watch %s: %w", key, store.ErrClosed)
}

// outcome returns the migration's outcome for the side that n describes.
func (d Deps) outcome(ctx context.Context, id model.VMID, n LocalState) (migrate.Outcome, error) {
	o, err := d.ownership(ctx, id, n)
	switch {
	case err != nil:
		return migrate.Pending, err
	case o.intent:
		return migrate.Pending, nil
	case o.owner && o.proven:
		return migrate.Mine, nil
	}
	return migrate.Theirs, nil
}
