package nodestatus

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/mirror"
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
	Mirror       *mirror.Mirror
	Processes    *guest.Table
	Locks        *guest.Locks
}

// Idle tells the manager in ha/idle/<node> which of this node's guests do not run, so that their memory keeps no HA guest away. HA resources
// are not among them: ha/service says more of those.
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
	said, err := mirror.Get[ha.NodeIdle](snap, key)
	is := ha.NodeIdle{BootID: i.BootID, Guests: i.idle(snap, guest.StatesOf(resources.Value))}
	if err == nil && said.Value.BootID == is.BootID && slices.Equal(said.Value.Guests, is.Guests) || len(is.Guests) == 0 && said.Revision == 0 {
		return
	}
	op := store.Put(key, state.MustJSON(is))
	if len(is.Guests) == 0 {
		op = store.Delete(key)
	}
	// What fails is told at the next look.
	_, err = i.Store.Txn(ctx, store.Txn{If: []store.Cond{{Key: key, Revision: said.Revision}}, Then: []store.Op{op}})
	i.Log.Debug("published the list of stopped guests", "idle", is, "err", err)
}

// idle lists the guests outside HA that surely do not run: no process of theirs is here or may be, and nothing is being done with them.
func (i *Idle) idle(snap mirror.Snapshot, resources map[model.VMID]pveconf.HAState) []model.VMID {
	busy := i.Locks.Holders()
	var out []model.VMID
	for kv := range snap.All(model.ConfigPrefix + "nodes/" + i.Node + "/") {
		_, id, ok := state.GuestAt(snap, kv.Key)
		if !ok || busy[id] != "" || i.Processes.Get(id) != nil || i.Processes.Unknown(id) != nil {
			continue
		}
		if _, isHA := resources[id]; !isHA {
			out = append(out, id)
		}
	}
	slices.Sort(out)
	return out
}
