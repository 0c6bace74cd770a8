package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/load"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
)

// haManagerDeps are the dependencies of [haManager].
type haManagerDeps struct {
	node    string
	log     *slog.Logger
	st      store.Store
	quorate func() bool
	mirror  *mirror.Mirror
	live    watcher
	book    *rulebook
	fencing *fencing
	params  ha.Params
	kicked  <-chan struct{} // has an element after the quorum came or went
}

// haManager is the shell of ha.State: it shows it the cluster and carries its decisions out, each by one transaction.
type haManager struct{ haManagerDeps }

// newHaManager returns a new [haManager]. It starts nothing.
func newHaManager(d haManagerDeps) *haManager {
	return &haManager{haManagerDeps: d}
}

// watcher knows how other nodes are, and whether this one has a lease.
type watcher interface {
	observer
	Valid() (epoch uint64, ok bool)
}

// run minds the whole cluster's guests whenever this node is the manager.
func (m *haManager) run(ctx context.Context) {
	changed, stop := m.mirror.Subscribe()
	defer stop()
	s := ha.New(m.node, m.params)
	machine{
		step: func(now time.Duration, ev ha.Event) (actions []ha.Action) {
			s, actions = s.Step(now, ev)
			m.fencing.setActive(s.Active())
			return actions
		},
		view:  func() ha.Event { return m.view() },
		do:    m.do,
		fence: m.fencing.answer,
		log:   logAction(m.log),
	}.run(ctx, changed, m.kicked)
}

// view is what the manager decides from. A record that cannot be read must not look as if it were not there,
// so then nothing is decided: the view has no quorum.
func (m *haManager) view() ha.View {
	snap := m.mirror.Snapshot()
	c, err := readCluster(snap, m.book)
	manager, merr := mirror.Get[model.Manager](snap, model.ManagerKey)
	readable := errors.Join(err, merr) == nil
	_, valid := m.live.Valid()
	v := ha.View{
		Revision: snap.Revision(), Quorate: readable && m.quorate(), LeaseValid: valid, Manager: manager.Value, ManagerRevision: manager.Revision,
		Resources: c.states, Config: c.config, Guests: haGuests(snap, c, ""), Protected: c.protected, Intents: c.intents, Statuses: c.statuses,
		Commands: c.commands, Policy: c.policy, Mode: c.mode, Rules: c.rules, Unix: c.unix,
	}
	loads := m.measured(snap, c, v.Guests)
	measure(v.Guests, loads)
	rest(v.Guests, m.idle(snap, c))
	for name, n := range c.nodes {
		member := m.member(snap, c, name, n)
		member.Load = ha.Load(loads.Nodes[name])
		v.Members = append(v.Members, member)
	}
	return v
}

// member is a member as this node sees it. A history that cannot be read is an empty one: it is written over.
func (m *haManager) member(snap mirror.Snapshot, c clusterRecords, name string, n mirror.Record[model.Node]) ha.Member {
	verdict, _ := m.live.Verdict(name)
	if n.Value.Leaving {
		verdict.Revision = 0 // it has no guests, and is no place for any
	}
	history, _ := mirror.Get[ha.History](snap, model.HAHistoryPrefix+name)
	out := ha.Member{
		Name: name, Revision: n.Revision, MemoryMiB: n.Value.MemoryMiB, CPUs: n.Value.CPUs, Storages: sharedOn(c.storages, name),
		Live: verdict.Live, LiveRevision: verdict.Revision, Silence: verdict.Silent, MayTake: verdict.May, Why: verdict.Reason, Wait: verdict.Wait,
		Request: c.requests[name].Value, Mode: c.modes[name].Value, Health: c.health[name].Value,
		History: history.Value, HistoryRevision: history.Revision, Rack: n.Value.Rack, Site: n.Value.Site, Level: n.Value.Level,
	}
	if name != m.node {
		m.fencing.describe(snap, &out)
		if out.Heard > 0 {
			out.Heard = max(min(out.Heard, verdict.Present), 1)
		}
	}
	return out
}

// do carries out the manager's decisions: each is one transaction.
func (m *haManager) do(ctx context.Context, a ha.Action) (int64, error) {
	switch a := a.(type) {
	case ha.TakeManager:
		return transact(ctx, m.st, a.Compares(), store.Put(model.ManagerKey, mustJSON(a.Manager)))
	case ha.Cut:
		m.log.Warn("ha: "+a.Why(), "revision", a.LiveRevision)
		return transact(ctx, m.st, a.Compares(), store.Put(model.LivePrefix+a.Node, mustJSON(a.NewLive)))
	case ha.Move:
		return moveFile(ctx, m.st, a, nil, func(format string, args ...any) { m.log.Info("ha: " + fmt.Sprintf(format, args...)) })
	case ha.ClearIntent:
		return transact(ctx, m.st, a.Compares(), store.Delete(model.IntentPrefix+a.VMID.String()))
	case ha.SetStatus:
		return setStatus(ctx, m.st, a)
	case ha.DropCommand:
		return transact(ctx, m.st, a.Compares(), store.Delete(a.Compares()[0].Key))
	case ha.NoteHistory:
		return transact(ctx, m.st, a.Compares(), store.Put(model.HAHistoryPrefix+a.Node, mustJSON(a.History)))
	}
	return 0, fmt.Errorf("the manager cannot do %T", a)
}

// setStatus writes a status, and deletes the command that it acts on.
func setStatus(ctx context.Context, st store.Store, a ha.SetStatus) (int64, error) {
	compares := a.Compares()
	ops := []store.Op{store.Put(compares[0].Key, mustJSON(a.Status))}
	if a.Command != 0 {
		ops = append(ops, store.Delete(compares[1].Key))
	}
	return transact(ctx, st, compares, ops...)
}

// idle lists, by node, the guests that do not run as their node says. What a node says counts while it is there, in the boot in which it said it.
func (m *haManager) idle(snap mirror.Snapshot, c clusterRecords) map[string][]model.VMID {
	told, _ := mirror.List[ha.NodeIdle](snap, model.HAIdlePrefix) // of what cannot be read all guests may run
	out := map[string][]model.VMID{}
	for node, r := range told {
		live := c.live[node].Value
		if r.Value.BootID != "" && r.Value.BootID == live.BootID && !live.Fenced && !live.Left && (node == m.node || m.live.Online(node)) {
			out[node] = r.Value.Guests
		}
	}
	return out
}

// measured is what is known of the nodes' loads, if the guests are placed by it. A node that is silent is not known.
func (m *haManager) measured(snap mirror.Snapshot, c clusterRecords, guests []ha.Guest) load.Known {
	if c.policy.Placing != place.Dynamic {
		return load.Known{}
	}
	told, _ := mirror.List[load.Record](snap, model.HALoadPrefix) // what cannot be read was not measured
	records := map[string]load.Record{}
	for node, r := range told {
		if (node == m.node || m.live.Online(node)) && r.Value.Counts(c.live[node].Value) {
			records[node] = r.Value
		}
	}
	owner := make(map[model.VMID]string, len(guests))
	for _, g := range guests {
		owner[g.VMID] = g.Node
	}
	return load.Assign(records, owner)
}

// rest fills in which guests do not run.
func rest(guests []ha.Guest, idle map[string][]model.VMID) {
	for i := range guests {
		g := &guests[i]
		g.Idle = g.Idle || slices.Contains(idle[g.Node], g.VMID)
	}
}

// measure fills in what is known of the guests' loads.
func measure(guests []ha.Guest, k load.Known) {
	for i := range guests {
		g := &guests[i]
		u, known := k.Guests[g.VMID]
		_, told := k.Nodes[g.Node]
		g.Load, g.Unmeasured = ha.Load(u), told && !known
	}
}
