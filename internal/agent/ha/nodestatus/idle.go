package nodestatus

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/wait"
)

// IdleDeps are the dependencies of [Idle].
type IdleDeps struct {
	Node, BootID string
	Log          *slog.Logger
	Store        store.Store
	Cache        *storecache.Cache
	Processes    *guest.Table
	Locks        *guest.Locks
}

// Idle publishes this node's stopped guests in ha/idle/<node>, so that placement does not count their memory. HA
// resources are listed separately, for the status of their replication jobs.
type Idle struct{ IdleDeps }

// NewIdle returns a new [Idle]. It starts nothing.
func NewIdle(d IdleDeps) *Idle {
	return &Idle{IdleDeps: d}
}

// idleInterval is how often the list is updated, and so how long a started guest can remain uncounted.
const idleInterval = time.Second

// Run keeps the record current until ctx is done.
func (i *Idle) Run(ctx context.Context) {
	for ctx.Err() == nil {
		i.update(ctx)
		wait.Sleep(ctx, idleInterval)
	}
}

// update writes the record if it has changed.
func (i *Idle) update(ctx context.Context) {
	snap := i.Cache.Snapshot()
	resources, err := state.Effective(snap, state.HAResourcesKey, pveconf.ParseHAResources)
	if err != nil {
		return // the HA resources are unknown, so keep the record
	}
	key := model.HAIdlePrefix + i.Node
	stored, err := storecache.Get[ha.NodeIdle](snap, key)
	current := i.stoppedGuests(snap, guest.StatesOf(resources.Value))
	empty := len(current.Guests)+len(current.Managed) == 0
	same := slices.Equal(stored.Value.Guests, current.Guests) && slices.Equal(stored.Value.Managed, current.Managed)
	if err == nil && stored.Value.BootID == current.BootID && same || empty && stored.Revision == 0 {
		return
	}
	op := store.Put(key, state.MustJSON(current))
	if empty {
		op = store.Delete(key)
	}
	// A failed write is retried at the next update.
	_, err = i.Store.Txn(ctx, store.Txn{If: []store.Cond{{Key: key, Revision: stored.Revision}}, Then: []store.Op{op}})
	i.Log.Debug("published the list of stopped guests", "idle", current, "err", err)
}

// stoppedGuests lists the guests that are certainly stopped, and that no operation has locked.
func (i *Idle) stoppedGuests(snap storecache.Snapshot, resources map[model.VMID]pveconf.HAState) ha.NodeIdle {
	busy := i.Locks.Holders()
	out := ha.NodeIdle{BootID: i.BootID}
	for kv := range snap.All(model.ConfigPrefix + "nodes/" + i.Node + "/") {
		_, id, ok := state.GuestAt(snap, kv.Key)
		if !ok || busy[id] != "" || i.Processes.Get(id) != nil || i.Processes.Unknown(id) != nil {
			continue
		}
		if _, isHA := resources[id]; isHA {
			out.Managed = append(out.Managed, id)
		} else {
			out.Guests = append(out.Guests, id)
		}
	}
	slices.Sort(out.Guests)
	slices.Sort(out.Managed)
	return out
}
