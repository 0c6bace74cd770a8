package qemuvm

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/vm/qga"
)

const (
	// thawPrefix + vmid is a store (etcd) key that says that the guest's file systems may be frozen. It is in the store
	// so that it follows the guest through a migration.
	thawPrefix = "thaw/"
	// thawInterval is the pause between two attempts, during which other callers can use the guest agent's port.
	thawInterval = time.Second
)

// ThawsDeps are the dependencies of [Thaws].
type ThawsDeps struct {
	Node      string
	Log       *slog.Logger
	Store     store.Store
	Cache     *storecache.Cache
	Processes *guest.Table
}

// Thaws retries the thaws that backups, clones and snapshots could not complete, until the guest agent responds or the
// guest stops. It needs no guest lock, so a guest agent that hangs delays no other operation.
type Thaws struct {
	ThawsDeps

	locks      sync.Map // by model.VMID: a *sync.Mutex held during a freeze or a retry
	unrecorded sync.Map // the model.VMID of each guest whose record could not be written yet
}

// NewThaws returns a new [Thaws]. It starts nothing.
func NewThaws(d ThawsDeps) *Thaws { return &Thaws{ThawsDeps: d} }

func (t *Thaws) lockOf(id model.VMID) *sync.Mutex {
	mu, _ := t.locks.LoadOrStore(id, new(sync.Mutex))
	return mu.(*sync.Mutex)
}

// suspend waits for a retry in progress, and prevents others until resume is called.
func (t *Thaws) suspend(id model.VMID) (resume func()) {
	mu := t.lockOf(id)
	mu.Lock()
	return mu.Unlock
}

// add requests a thaw. It always writes a new revision, so that a concurrent retry that has just succeeded does not
// delete the request.
func (t *Thaws) add(ctx context.Context, id model.VMID) (recorded bool) {
	ctx, cancel := context.WithTimeout(ctx, qga.DefaultTimeout)
	defer cancel()
	key := thawPrefix + id.String()
	old, err := state.Read(ctx, t.Store, key)
	if err == nil {
		_, err = t.Store.Txn(ctx, store.Txn{
			If: []store.Cond{{Key: key, Revision: old.ModRevision}}, Then: []store.Op{store.Put(key, []byte(t.Node))},
		})
	}
	if err != nil {
		t.unrecorded.Store(id, true)
	} else {
		t.unrecorded.Delete(id)
	}
	return err == nil
}

// Run retries thaws until ctx is done.
func (t *Thaws) Run(ctx context.Context) {
	for ; ctx.Err() == nil; wait.Sleep(ctx, thawInterval) {
		snap, due := t.Cache.Snapshot(), map[model.VMID]bool{}
		for kv := range snap.All(thawPrefix) {
			if id, err := model.ParseVMID(strings.TrimPrefix(kv.Key, thawPrefix)); err == nil {
				due[id] = true
			}
		}
		for id := range t.unrecorded.Range {
			due[id.(model.VMID)] = true
		}
		var wg sync.WaitGroup
		for id := range due {
			wg.Go(func() { t.retry(ctx, snap, id) })
		}
		wg.Wait()
	}
}

func (t *Thaws) retry(ctx context.Context, snap storecache.Snapshot, id model.VMID) {
	mu := t.lockOf(id)
	if !mu.TryLock() {
		return
	}
	defer mu.Unlock()
	g, exists := state.OwnerIn(snap, id)
	if exists && (g.Node != t.Node || !t.tryThaw(ctx, snap, g)) {
		if _, unrecorded := t.unrecorded.Load(id); unrecorded {
			t.add(ctx, id)
		}
		return
	}
	t.unrecorded.Delete(id)
	record, ok := snap.Get(thawPrefix + id.String())
	if !ok {
		return
	}
	done := store.Txn{
		If: []store.Cond{{Key: record.Key, Revision: record.ModRevision}}, Then: []store.Op{store.Delete(record.Key)},
	}
	if exists { // the guest may have just migrated away
		done.If = append(done.If, store.Cond{Key: g.Key(), Revision: g.Revision})
	}
	_, _ = t.Store.Txn(ctx, done) // the next round tries again
}

// tryThaw tries to thaw a guest of this node, and reports whether no further attempt is needed.
func (t *Thaws) tryThaw(ctx context.Context, snap storecache.Snapshot, g state.Guest) bool {
	vm := Of(t.Processes.Get(g.ID))
	if vm == nil {
		_, migrating := snap.Get(model.IntentPrefix + g.ID.String())
		return t.Processes.Unknown(g.ID) == nil && !migrating && g.Config.SavedMemory() == nil
	}
	if vm.Agent == nil {
		return true
	}
	// Use a separate client, because the other users of vm.Agent would have to wait for each attempt.
	ctx, cancel := context.WithTimeout(ctx, qga.DefaultTimeout)
	defer cancel()
	n, err := qga.Open(vm.Spec().AgentSocket()).Thaw(ctx)
	if _, refused := errors.AsType[*qga.Error](err); refused {
		t.Log.Warn("the guest agent refuses to thaw the guest's file systems", "vmid", g.ID, "err", err)
		return true
	}
	if n > 0 {
		t.Log.Info("thawed the guest's file systems after a late freeze", "vmid", g.ID)
	}
	return err == nil
}
