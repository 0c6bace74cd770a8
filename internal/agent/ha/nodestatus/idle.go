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
)

// IdleDeps are the dependencies of [Idle].
type IdleDeps struct {
	Node, BootID string
	Log          *slog.Logger
	Store        store.Store
	Mirror       *storecache.Mirror
	Processes    *guest.Table
	Locks        *guest.Locks
}

// Idle tells the manager in ha/idle/<node> which of this node's guests do not run, so that their memory keeps no HA guest away. HA resources
// are listed separately, for the status of their replication jobs.
type Idle struct{ IdleDeps }

// NewIdle returns a new [Idle]. It starts nothing.
func NewIdle(d IdleDeps) *Idle {
	return &Idle{IdleDeps: d}
}

// idlePace is how often it is looked who runs: a guest that is started counts again no later.
const idlePace = time.Second

// Run tells until ctx is done.
func (i *Idle) Run(ctx context.Context) {
	for ctx.Err() == nil {
		i.look(ctx)
		state.Sleep(ctx, idlePace)
	}
}

// look has the record say what is so.
func (i *Idle) look(ctx context.Context) {
	snap := i.Mirror.Snapshot()
	resources, err := state.Effective(snap, state.HAResourcesKey, pveconf.ParseHAResources)
	if err != nil {
		return // who is an HA resource is not known, so the record stays
	}
	key := model.HAIdlePrefix + i.Node
	said, err := storecache.Get[ha.NodeIdle](snap, key)
	is := i.idle(snap, guest.StatesOf(resources.Value))
	empty := len(is.Guests)+len(is.Managed) == 0
	same := slices.Equal(said.Value.Guests, is.Guests) && slices.Equal(said.Value.Managed, is.Managed)
	if err == nil && said.Value.BootID == is.BootID && same || empty && said.Revision == 0 {
		return
	}
	op := store.Put(key, state.MustJSON(is))
	if empty {
		op = store.Delete(key)
	}
	// What fails is told at the next look.
	_, err = i.Store.Txn(ctx, store.Txn{If: []store.Cond{{Key: key, Revision: said.Revision}}, Then: []store.Op{op}})
	i.Log.Debug("published the list of stopped guests", "idle", is, "err", err)
}

// idle lists the guests that are certainly stopped, and that no operation has locked.
func (i *Idle) idle(snap storecache.Snapshot, resources map[model.VMID]pveconf.HAState) ha.NodeIdle {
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
