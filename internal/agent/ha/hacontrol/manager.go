package hacontrol

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/ha/failover"
	"sauh.dev/sauh/internal/agent/ha/fencing"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/load"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
)

// ManagerDeps are the dependencies of [Manager].
type ManagerDeps struct {
	Node     string
	Log      *slog.Logger
	Store    store.Store
	Quorate  func() bool
	Cache    *storecache.Cache
	Liveness livenessObserver
	Rules    *state.RuleCache
	Fencing  *fencing.Fencer
	Params   ha.Params
	Woken    <-chan struct{} // signalled when quorum is gained or lost
}

// Manager runs ha.State, the HA manager's state machine. It builds the cluster view (a snapshot of the machine's
// inputs), and executes each decision as one transaction.
type Manager struct {
	ManagerDeps

	guests guestCache
	// the revision of the liveness record (the node's lease key) in the last attempt to fence a node
	lastFenceRevision atomic.Int64
}

// NewManager returns a new [Manager]. It starts nothing.
func NewManager(d ManagerDeps) *Manager {
	return &Manager{ManagerDeps: d}
}

// livenessObserver reports the liveness of other nodes, and whether this one has a lease.
type livenessObserver interface {
	guest.Observer
	// Valid also returns the node's epoch, a counter that rises each time it is fenced.
	Valid() (epoch uint64, ok bool)
}

// Run runs the manager, active or on standby, until ctx is done.
func (m *Manager) Run(ctx context.Context) {
	if (state.Roster{Cache: m.Cache}).IsWitness(m.Node) {
		return // a witness only votes, and the other managers do not count it as a member
	}
	changed, stop := m.Cache.SubscribeFunc(concernsHA)
	defer stop()
	capacity, stopCapacity := m.Cache.Subscribe(state.NodesPrefix, model.HAIdlePrefix)
	defer stopCapacity()
	history := NewHistory(m.Node, m.Log, m.Store, m.Cache)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { history.Run(ctx) })
	throttled := make(chan struct{}, 1)
	wg.Go(func() { forwardAtMostEvery(ctx, capacityInterval, capacity, throttled) })
	s := ha.New(m.Node, m.Params)
	machine{
		Step: func(now time.Duration, ev ha.Event) (actions []ha.Action) {
			s, actions = s.Step(now, ev)
			m.Fencing.SetActive(s.Active())
			return actions
		},
		View:  func() ha.Event { return m.view(false) },
		Do:    history.Recording(m.Do),
		fence: m.Fencing.Execute,
		Log:   LogAction(m.Log),
	}.run(ctx, changed, throttled, m.Woken)
}

// View returns the manager's current view. An unreadable record must not look like a missing one, so the view then has
// no quorum, and nothing is decided.
func (m *Manager) View() ha.View { return m.view(true) }

// view builds the view. On a standby node, which only watches the active manager, it omits the guests unless complete
// is set.
func (m *Manager) view(complete bool) ha.View {
	snap := m.Cache.Snapshot()
	c, err := ReadCluster(snap, m.Rules)
	manager, merr := storecache.Get[model.Manager](snap, model.ManagerKey)
	readable := errors.Join(err, merr) == nil
	_, valid := m.Liveness.Valid()
	v := ha.View{
		Revision: snap.Revision(), Quorate: readable && m.Quorate(), LeaseValid: valid, Manager: manager.Value,
		ManagerRevision: manager.Revision,
		Resources:       c.states, Config: c.config, Protected: c.protected, Intents: c.migrations,
		Statuses: c.statuses,
		Commands: c.commands, Policy: c.policy, Mode: c.mode, Rules: c.rules, Unix: c.unix,
	}
	if complete || manager.Value.Node == m.Node {
		v.Guests = m.guests.get(snap, c)
		markIdle(v.Guests, m.idleGuests(snap, c))
	}
	loads := m.measuredLoads(snap, c, v.Guests)
	setLoads(v.Guests, loads)
	networks := networksOf(v.Guests)
	for name, n := range c.nodes {
		if n.Value.Witness {
			continue
		}
		member := m.member(snap, c, name, n)
		member.Load = ha.Load(loads.Nodes[name])
		member.NetworkFaults = state.NetworkFaults(snap, name, networks)
		v.Members = append(v.Members, member)
	}
	return v
}

// networksOf returns the bridges that any of the guests needs.
func networksOf(guests []ha.Guest) []string {
	all := map[string]bool{}
	for i := range guests {
		for _, name := range guests[i].Networks {
			all[name] = true
		}
	}
	return slices.Collect(maps.Keys(all))
}

// member returns a member as this node sees it. The verdict says whether its lease has expired. Its ha.History is a
// record that the manager keeps per node; an unreadable one counts as empty, and is overwritten.
func (m *Manager) member(
	snap storecache.Snapshot, c ClusterRecords, name string, n storecache.Record[model.Node],
) ha.Member {
	verdict, _ := m.Liveness.Verdict(name)
	if n.Value.Leaving {
		verdict.Revision = 0 // a leaving node has no guests, and must not get any
	}
	history, _ := storecache.Get[ha.History](snap, model.HAHistoryPrefix+name)
	out := ha.Member{
		Name: name, Revision: n.Revision, MemoryMiB: n.Value.MemoryMiB, CPUs: n.Value.CPUs,
		Storages: sharedOn(c.storages, name),
		Live:     verdict.Live, LiveRevision: verdict.Revision, SinceRenewal: verdict.Unresponsive,
		TakeoverAllowed: verdict.TakeoverAllowed,
		Why:             verdict.Reason, Wait: verdict.Wait,
		Request: c.requests[name].Value, Mode: c.modes[name].Value, Health: c.health[name].Value,
		History: history.Value, HistoryRevision: history.Revision, Rack: n.Value.Rack, Site: n.Value.Site,
	}
	if name != m.Node {
		m.Fencing.Describe(snap, &out)
		if out.SinceContact > 0 {
			out.SinceContact = max(min(out.SinceContact, verdict.ConnectedFor), 1)
		}
	}
	return out
}

// Do executes an action of the manager as one transaction. TakeManager makes this node the active manager, and
// ClearIntent deletes the record of a migration.
func (m *Manager) Do(ctx context.Context, a ha.Action) (int64, error) {
	switch a := a.(type) {
	case ha.TakeManager:
		return state.Transact(ctx, m.Store, a.Compares(), store.Put(model.ManagerKey, state.MustJSON(a.Manager)))
	case ha.FenceNode:
		if m.lastFenceRevision.Swap(a.LiveRevision) != a.LiveRevision { // log once, not for each retry
			m.Log.Warn("ha: "+a.Why(), "revision", a.LiveRevision)
		}
		return state.Transact(ctx, m.Store, a.Compares(), store.Put(model.LivePrefix+a.Node, state.MustJSON(a.NewLive)))
	case ha.Recover:
		return failover.MoveConfig(ctx, m.Store, a, nil, func(format string, args ...any) {
			m.Log.Info("ha: " + fmt.Sprintf(format, args...))
		})
	case ha.ClearIntent:
		return state.Transact(ctx, m.Store, a.Compares(), store.Delete(model.IntentPrefix+a.VMID.String()))
	case ha.SetStatus:
		return setStatus(ctx, m.Store, a)
	case ha.DropCommand:
		return state.Transact(ctx, m.Store, a.Compares(), store.Delete(a.Compares()[0].Key))
	case ha.WriteHistory:
		return state.Transact(ctx, m.Store, a.Compares(),
			store.Put(model.HAHistoryPrefix+a.Node, state.MustJSON(a.History)))
	}
	return 0, fmt.Errorf("unsupported HA manager action %T", a)
}

// setStatus writes a status, and deletes the command that it consumes.
func setStatus(ctx context.Context, st store.Store, a ha.SetStatus) (int64, error) {
	compares := a.Compares()
	ops := []store.Op{store.Put(compares[0].Key, state.MustJSON(a.Status))}
	if a.Command != 0 {
		ops = append(ops, store.Delete(compares[1].Key))
	}
	return state.Transact(ctx, st, compares, ops...)
}

// idleGuests lists the stopped guests by node. A node's report counts only while it is online, and in the same boot.
func (m *Manager) idleGuests(snap storecache.Snapshot, c ClusterRecords) map[string][]model.VMID {
	// without a readable record, all guests count as running
	reported, _ := storecache.List[ha.NodeIdle](snap, model.HAIdlePrefix)
	out := map[string][]model.VMID{}
	for node, r := range reported {
		live := c.live[node].Value
		if r.Value.BootID != "" && r.Value.BootID == live.BootID && !live.Fenced && !live.CleanShutdown &&
			(node == m.Node || m.Liveness.Online(node)) {
			out[node] = slices.Sorted(slices.Values(r.Value.Guests))
		}
	}
	return out
}

// measuredLoads returns the loads of the online nodes, if placement uses them.
func (m *Manager) measuredLoads(snap storecache.Snapshot, c ClusterRecords, guests []ha.Guest) load.Measured {
	if c.policy.PlacementMode != place.Dynamic {
		return load.Measured{}
	}
	// a record that cannot be decoded counts as not measured
	reported, _ := storecache.List[load.Record](snap, model.HALoadPrefix)
	records := map[string]load.Record{}
	for node, r := range reported {
		if (node == m.Node || m.Liveness.Online(node)) && r.Value.Valid(c.live[node].Value) {
			records[node] = r.Value
		}
	}
	owner := make(map[model.VMID]string, len(guests))
	for _, g := range guests {
		owner[g.VMID] = g.Node
	}
	return load.Assign(records, owner)
}

// markIdle marks the stopped guests.
func markIdle(guests []ha.Guest, idle map[string][]model.VMID) {
	for i := range guests {
		g := &guests[i]
		_, listed := slices.BinarySearch(idle[g.Node], g.VMID)
		g.Idle = g.Idle || listed
	}
}

// setLoads fills in the guests' measured loads.
func setLoads(guests []ha.Guest, k load.Measured) {
	for i := range guests {
		g := &guests[i]
		u, known := k.Guests[g.VMID]
		_, reported := k.Nodes[g.Node]
		g.Load, g.Unmeasured = ha.Load(u), reported && !known
	}
}
