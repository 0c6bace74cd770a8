package sim

import (
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

const (
	haResourcesKey = model.ConfigPrefix + "ha/resources.cfg"
	haRulesKey     = model.ConfigPrefix + "ha/rules.cfg"
	datacenterKey  = model.ConfigPrefix + "datacenter.cfg"
)

// resources is the parsed ha/resources.cfg.
type resources struct {
	states map[model.VMID]pveconf.HAState
	config map[model.VMID]ha.Resource
}

// with returns a copy with one resource changed; state "" removes it.
func (r *resources) with(id model.VMID, state pveconf.HAState, conf ha.Resource) *resources {
	n := &resources{maps.Clone(r.states), maps.Clone(r.config)}
	if state == "" {
		delete(n.states, id)
		delete(n.config, id)
		return n
	}
	n.states[id], n.config[id] = state, conf
	return n
}

// nodeRecord is all that the store has about one node.
type nodeRecord struct {
	name     string
	revision int64
	live     model.Live
	liveRev  int64
	request  ha.NodeRequest
	mode     ha.NodeMode
	health   ha.NodeHealth
	history  ha.History
	histRev  int64
}

// views is an agent's cache of the store in the core's types. Maps and slices that the core has received are never
// modified. Each change makes a copy, which is cheap because changes other than renewals are rare. protected has the
// protection records, which say on which node each HA-managed guest may run, and intents has the migration records.
type views struct {
	s         *sim
	rev       int64
	manager   model.Manager
	mgrRev    int64
	mode      ha.Mode
	policy    *datacenter
	rules     *ruleSet
	res       *resources
	nodes     []nodeRecord // by name
	guests    []ha.Guest   // by id
	own       []ha.Guest   // those that this node owns
	protected map[model.VMID]ha.Protected
	intents   map[model.VMID]ha.Intent
	statuses  map[model.VMID]ha.StatusRecord
	commands  map[model.VMID]ha.CommandRecord
	fenced    map[string]uint64
	members   map[string]int64
	self      string
}

// load rebuilds the views from the node's cache.
func (v *views) load(a *agent) {
	*v = views{
		s: a.s, rev: a.s.store.log[a.node.applied-1].rev, self: a.node.name,
		res: &resources{}, policy: &datacenter{}, rules: &ruleSet{},
		protected: map[model.VMID]ha.Protected{}, intents: map[model.VMID]ha.Intent{},
		statuses: map[model.VMID]ha.StatusRecord{},
		commands: map[model.VMID]ha.CommandRecord{}, fenced: map[string]uint64{}, members: map[string]int64{},
	}
	for _, rec := range sortedPrefix(a.node.cache, "") {
		if strings.HasPrefix(rec.key, model.LivePrefix) {
			v.applyLive(rec)
		} else {
			v.applyRecord(rec)
		}
	}
}

func sortedPrefix(m map[string]record, prefix string) []record {
	var out []record
	for key, rec := range m {
		if strings.HasPrefix(key, prefix) {
			out = append(out, rec)
		}
	}
	slices.SortFunc(out, func(a, b record) int { return strings.Compare(a.key, b.key) })
	return out
}

func (v *views) node(name string) *nodeRecord {
	i, ok := slices.BinarySearchFunc(v.nodes, name, func(n nodeRecord, name string) int {
		return strings.Compare(n.name, name)
	})
	if !ok {
		v.nodes = slices.Insert(v.nodes, i, nodeRecord{name: name})
	}
	return &v.nodes[i]
}

// applyLive applies a liveness record, and reports whether more than its Seq has changed.
func (v *views) applyLive(rec record) (changed bool) {
	n := v.node(rec.key[len(model.LivePrefix):])
	old := n.live
	live, _ := rec.val.(model.Live)
	n.live, n.liveRev = live, rec.mod
	if rec.val == nil {
		n.liveRev = 0
	}
	if live.Fenced != old.Fenced || live.Fenced && live.Epoch != old.Epoch {
		v.fenced = maps.Clone(v.fenced)
		delete(v.fenced, n.name)
		if live.Fenced {
			v.fenced[n.name] = live.Epoch
		}
	}
	old.Seq = live.Seq
	return live != old
}

// put returns a copy of m with one entry set or deleted.
func put[V any](m map[model.VMID]V, id model.VMID, val V, exists bool) map[model.VMID]V {
	m = maps.Clone(m)
	if exists {
		m[id] = val
	} else {
		delete(m, id)
	}
	return m
}

// applyRecord applies any record other than a liveness record.
func (v *views) applyRecord(rec record) {
	exists := rec.val != nil
	if node, id, ok := model.ParseGuestConfigKey(rec.key); ok {
		v.applyGuestConfig(node, id, rec)
		return
	}
	i := strings.LastIndexByte(rec.key, '/')
	switch prefix, rest := rec.key[:i+1], rec.key[i+1:]; prefix {
	case model.ProtectedPrefix:
		p, _ := rec.val.(model.Protected)
		v.protected = put(v.protected, vmid(rest), ha.Protected{Protected: p, Revision: rec.mod}, exists)
	case model.IntentPrefix:
		in, _ := rec.val.(model.Intent)
		v.intents = put(v.intents, vmid(rest), ha.Intent{Intent: in, Revision: rec.mod}, exists)
	case model.HAStatusPrefix:
		st, _ := rec.val.(ha.Status)
		v.statuses = put(v.statuses, vmid(rest), ha.StatusRecord{Status: st, Revision: rec.mod}, exists)
	case model.HACommandPrefix:
		c, _ := rec.val.(ha.Command)
		record := ha.CommandRecord{Command: c, Revision: rec.mod, ResourceKind: v.s.guest(vmid(rest)).kind()}
		v.commands = put(v.commands, vmid(rest), record, exists)
	case model.NodePrefix:
		v.node(rest).revision = rec.mod
		v.members = maps.Clone(v.members)
		v.members[rest] = rec.mod
	case model.HARequestPrefix:
		v.node(rest).request, _ = rec.val.(ha.NodeRequest)
	case model.HANodePrefix:
		v.node(rest).mode, _ = rec.val.(ha.NodeMode)
	case model.HAHealthPrefix:
		v.node(rest).health, _ = rec.val.(ha.NodeHealth)
	case model.HAHistoryPrefix:
		n := v.node(rest)
		n.history, _ = rec.val.(ha.History)
		n.histRev = rec.mod
	default:
		v.applySingleton(rec)
	}
}

// applySingleton applies a record of which the cluster has only one.
func (v *views) applySingleton(rec record) {
	switch val := rec.val.(type) {
	case model.Manager:
		v.manager, v.mgrRev = val, rec.mod
	case ha.Mode:
		v.mode = val
	case *resources:
		v.res = val
	case *datacenter:
		v.policy = val
	case *ruleSet:
		v.rules = val
	}
}

// vmid reads "100", or the number of "vm:100".
func vmid(s string) model.VMID {
	if i := strings.IndexByte(s, ':'); i >= 0 {
		s = s[i+1:]
	}
	id, err := model.ParseVMID(s)
	if err != nil {
		panic("sim: " + err.Error())
	}
	return id
}

// applyGuestConfig applies a guest's configuration.
func (v *views) applyGuestConfig(node string, id model.VMID, rec record) {
	if conf, ok := rec.val.(*guestConf); ok {
		g := v.s.guest(id)
		hg := ha.Guest{
			VMID: id, Node: node, Revision: rec.mod, MemoryMiB: conf.memoryMiB, CPUs: conf.cpus,
			Storages: g.storageList(),
			Kind:     g.kind(), Lock: conf.lock, NoLive: g.noLive(), RBD: g.storage.rbd,
		}
		v.guests = setGuest(v.guests, hg)
		if node == v.self {
			v.own = setGuest(v.own, hg)
		} else {
			v.own = dropGuest(v.own, v.self, id)
		}
		return
	}
	v.guests = dropGuest(v.guests, node, id)
	if node == v.self {
		v.own = dropGuest(v.own, node, id)
	}
}

func setGuest(list []ha.Guest, g ha.Guest) []ha.Guest {
	i, ok := slices.BinarySearchFunc(list, g.VMID, func(g ha.Guest, id model.VMID) int { return int(g.VMID) - int(id) })
	list = slices.Clone(list)
	if ok {
		list[i] = g
		return list
	}
	return slices.Insert(list, i, g)
}

// dropGuest removes a guest from the list if node owns it.
func dropGuest(list []ha.Guest, node string, id model.VMID) []ha.Guest {
	i := slices.IndexFunc(list, func(g ha.Guest) bool { return g.VMID == id && g.Node == node })
	if i < 0 {
		return list
	}
	return slices.Delete(slices.Clone(list), i, i+1)
}

// managerView builds the manager's view.
func (a *agent) managerView() ha.View {
	v := &a.view
	view := ha.View{
		Revision: v.rev, Quorate: a.quorate(), LeaseValid: a.leaseValid(), Manager: v.manager,
		ManagerRevision: v.mgrRev,
		Resources:       v.res.states, Config: v.res.config, Guests: a.withLoads(v.guests), Protected: v.protected,
		Intents:  v.intents,
		Statuses: v.statuses,
		Commands: v.commands, Policy: v.policy.policy, Mode: v.mode, Rules: v.rules.set, Unix: a.unix(),
		Members: make([]ha.Member, 0, len(v.nodes)),
	}
	for i := range v.nodes {
		if n := &v.nodes[i]; n.revision != 0 {
			view.Members = append(view.Members, a.memberView(n))
		}
	}
	return view
}

func (a *agent) memberView(r *nodeRecord) ha.Member {
	n, now := a.s.nodeNamed(r.name), a.node.local()
	m := ha.Member{
		Name: r.name, Revision: r.revision, MemoryMiB: n.spec.memoryMiB, CPUs: n.spec.cpus, Storages: n.spec.storages,
		Request: r.request, Mode: r.mode, Health: r.health, History: r.history, HistoryRevision: r.histRev,
	}
	live, rev, known := a.observer.Live(r.name)
	if !known {
		return m
	}
	m.Live, m.LiveRevision = live, rev
	present := a.observer.ConnectedFor(now)
	m.SinceRenewal, _ = a.observer.SinceRenewal(r.name, now)
	m.SinceRenewal = min(m.SinceRenewal, present)
	// The observer is asked only if it could allow a takeover, which avoids formatting its reason.
	if live.Fenced || live.CleanShutdown || m.SinceRenewal >= a.s.params.SuspectAfter() || a.s.mutation == mutNoWait {
		v := a.observer.CheckTakeover(r.name, now)
		m.TakeoverAllowed, m.Why = v.TakeoverAllowed, v.Reason
		if a.s.mutation == mutNoWait && m.SinceRenewal >= a.s.params.SuspectAfter() {
			m.TakeoverAllowed = true
		}
		m.LiveRevision = v.Revision
	}
	if a.s.mutation == mutShutdownExcused && a.wronglyExempts(r) {
		m.SinceRenewal = 0
	}
	if a.s.scenario != nil {
		m.Load = a.s.nodeLoad(n)
		m.Load.MemoryMiB++ // 0 would mean unknown
	}
	if a.s.fencing {
		m.Heartbeats = true
		m.SinceContact, m.Fencing = min(m.SinceRenewal, present, a.s.sinceHeartbeat(a.node, n)), n.bmc.methods
	}
	return m
}

// unix is the node's wall clock.
func (a *agent) unix() int64 { return a.node.unix(a.s.now) }

// workerView builds the worker's view; guarded names the guests that are registered with the guard (the node's
// self-fencing daemon).
func (a *agent) workerView(guarded []string, known bool) ha.LocalView {
	v := &a.view
	self := v.node(v.self)
	view := ha.LocalView{
		Revision: v.rev, Quorate: a.quorate(), LeaseValid: a.leaseValid(), Guests: v.own, Resources: v.res.states,
		Protected: v.protected, Intents: v.intents, Statuses: v.statuses, Fenced: v.fenced,
		Processes: make(map[model.VMID]ha.Process, len(a.procs)),
		Busy:      maps.Clone(a.locks), Config: v.res.config, Commands: v.commands, Policy: v.policy.policy,
		Mode:    v.mode,
		Unix:    a.unix(),
		Members: v.members, Request: self.request, NodeMode: self.mode, Health: self.health,
		AwaitManager: ha.AwaitsManager(v.policy.policy, v.rules.set),
	}
	if view.NodeMode.BootID != a.bootID() {
		view.NodeMode = ha.NodeMode{} // the record is from an earlier boot
	}
	for _, q := range a.procs {
		if known {
			q.guarded = contains(guarded, q.g.id.String())
		}
		p := ha.Process{Guarded: q.guarded, AgentReady: true, Fault: q.fault}
		if q.awaitsMigration {
			p.State = ha.ProcessIncoming
		}
		view.Processes[q.g.id] = p
	}
	return view
}
