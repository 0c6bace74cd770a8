// Package sim simulates clusters under injected faults, and checks that no disk ever has two writers. It runs the real
// HA, lease, guard (self-fencing daemon), migration and placement code against simulated time, network, store, disks,
// watchdogs, BMCs and QEMUs.
//
// It does not model the core. It replaces the agent, and calls the core as the agent does. It uses no real clock,
// network or file.
//
// Invariant: a run is a function of its seed. It has one event queue and seeded random numbers, and no goroutine or
// observable map iteration order. Start reading with DESIGN.md, [Run] and check.go.
package sim

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Options describe one simulation run.
type Options struct {
	Seed uint64
	// Length is the simulated time; 0 means ten minutes.
	Length time.Duration
	// Faults replaces the seed's plan if Given is set.
	Faults []Fault
	Given  bool
	// Mutation plants the bug of that name; "" plants none.
	Mutation string
	// Trace, if set, receives a line for each notable event.
	Trace io.Writer
}

// Result is the result of a run.
type Result struct {
	Seed      uint64     `json:"seed"`
	Violation *Violation `json:"violation,omitempty"`
	Plan      Plan       `json:"plan"`
	// Placement is the cluster's placement rule, or "".
	Placement     string        `json:"placement,omitempty"`
	Injected      map[Kind]int  `json:"injected,omitempty"`
	Length        time.Duration `json:"length_ns"`
	Events        int           `json:"events"`
	Commits       int64         `json:"commits"`
	Fencings      int           `json:"cuts"`
	Moves         int           `json:"moves"`
	Resets        int           `json:"resets"`
	FenceTriggers int           `json:"shots"`
	// LateWrites counts the writes that arrived after their process was frozen or dead.
	LateWrites   int `json:"late_writes"`
	ManagerSteps int `json:"manager_steps"`
	// MaxOutage is the longest completed outage of an HA guest that was requested to run.
	MaxOutage time.Duration `json:"max_outage_ns"`
}

// sim is the world of one run.
type sim struct {
	engine
	seed       uint64
	params     lease.Params
	haParams   ha.Params
	nodes      []*node
	byName     map[string]*node
	guests     []*guest // by id
	storages   []*storage
	links      []link
	store      *store
	check      *checks
	plan       Plan
	mutation   mutation
	fencing    bool // heartbeats and BMCs are configured
	contacts   []contact
	mode       ha.Mode // the users' request, which is written as soon as the store allows
	poweredOff *node   // the node that stays powered off until the end, or nil
	sabotaged  *sabotage
	processes  int
	tasks      int

	blocklistLate  time.Duration
	heldWrites     int // writes of frozen or dead guests that a guard's network block stopped
	heldWritebacks int // writebacks of a container's page cache that its frozen or dead storage daemon stopped
	out            io.Writer
	result         Result
	violation      *Violation
	end            time.Duration
	scenario       *scenarioRun
}

// contact records when one node could last receive another's heartbeats.
type contact struct {
	up   bool
	last time.Duration
}

// Run simulates the cluster, and then synchronous replication with the same seed. With Options.Given, it simulates only
// the cluster. With a mutation, it runs only the model to which the mutation belongs.
func Run(o Options) Result {
	s := newSim(o)
	if strings.HasPrefix(o.Mutation, SyncPrefix) {
		s.result.Length, s.result.Placement = syncRunEnd, ""
		s.result.Violation = runSync(o.Seed, s.mutation, o.Trace, s.result.Injected)
		return s.result
	}
	s.run()
	if s.violation == nil && !o.Given && o.Mutation == "" {
		s.violation = runSync(o.Seed, mutNone, o.Trace, s.result.Injected)
	}
	s.result.Violation = s.violation
	s.result.Plan = s.plan
	s.result.Events, s.result.Commits = s.events, s.store.rev
	return s.result
}

// newSim creates the world of a seed.
func newSim(o Options) *sim {
	s := &sim{seed: o.Seed, out: o.Trace, byName: map[string]*node{}}
	s.rng = newRNG(o.Seed)
	s.end = o.Length
	if s.end == 0 {
		s.end = 10 * time.Minute
	}
	for _, m := range Mutations() {
		if m.Name == o.Mutation {
			s.mutation = m.is
		}
	}
	s.result = Result{Seed: o.Seed, Length: s.end, Injected: map[Kind]int{}}
	shape := newRNG(o.Seed ^ 0x5eed)
	s.makeParams(&shape)
	s.makeNodes(&shape)
	s.drawQuirks()
	s.drawClients()
	s.makeGuests(&shape)
	s.plan = makePlan(s, &shape)
	if o.Given {
		s.plan.Faults = o.Faults
	}
	s.drawContainers()
	s.makeStore()
	return s
}

func (s *sim) makeParams(r *rng) {
	s.params = lease.DefaultParams()
	if r.chance(20) { // the fast profile's lease
		s.params.Lease, s.params.Watchdog, s.params.FreezeMargin = 5*time.Second, 2*time.Second, 500*time.Millisecond
	}
	s.haParams = haParams()
	s.haParams.TakeoverDelay = s.params.TakeoverDelay()
	s.fencing = r.chance(50)
}

func (s *sim) makeNodes(r *rng) {
	count := 3
	switch x := r.n(100); {
	case x >= 88:
		count = 5
	case x >= 65:
		count = 4
	}
	for i := range count {
		s.addNode(fmt.Sprintf("n%d", i+1), nodeSpec{memoryMiB: 64 << 10, cpus: 16, watchdog: true},
			int64(r.n(2001)-1000))
	}
	s.linkUp()
	shared := &storage{s: s, name: "nas", lateWrites: r.chance(30), locks: r.chance(40), rbd: false}
	s.addStorage(shared)
	if s.fencing && r.chance(50) {
		s.addStorage(&storage{s: s, name: "rbd", lateWrites: r.chance(50), rbd: true})
	}
	for _, n := range s.nodes {
		for _, st := range s.storages {
			n.spec.storages = append(n.spec.storages, st.name)
		}
		if s.fencing {
			n.bmc.methods = []ha.FenceMethod{{Name: "ipmi", Usable: true}}
			if len(s.storages) > 1 {
				n.bmc.methods = append(n.bmc.methods, ha.FenceMethod{Name: "ceph", Blocklist: true, Usable: true})
			}
		}
	}
}

func (s *sim) addNode(name string, spec nodeSpec, ppm int64) *node {
	n := &node{
		s: s, i: len(s.nodes), name: name, cache: map[string]record{}, migrations: map[model.VMID]migrationRecord{},
		spec: spec, ppm: ppm,
	}
	n.deliver = n.deliverNext
	n.bmc.power = true
	s.nodes = append(s.nodes, n)
	s.byName[name] = n
	return n
}

// linkUp creates the network, after all nodes were added.
func (s *sim) linkUp() {
	s.links = make([]link, len(s.nodes)*len(s.nodes))
	s.contacts = make([]contact, len(s.links))
}

func (s *sim) addStorage(st *storage) {
	st.disconnected, st.markers, st.blocklisted = make([]int, len(s.nodes)), map[int]uint64{}, map[int]time.Duration{}
	s.storages = append(s.storages, st)
}

func (s *sim) makeGuests(r *rng) {
	for i := range 2 + r.n(5) {
		st := s.storages[r.n(len(s.storages))]
		conf := &guestConf{memoryMiB: int64(1+r.n(4)) << 10, cpus: 1 + r.n(4), storage: st.name}
		s.addGuest("vm", model.VMID(100+i), conf)
	}
}

func (s *sim) addGuest(kind string, id model.VMID, conf *guestConf) *guest {
	g := &guest{s: s, id: id, sid: kind + ":" + id.String(), conf: conf, storage: s.storage(conf.storage)}
	i, _ := slices.BinarySearchFunc(s.guests, id, func(g *guest, id model.VMID) int { return int(g.id) - int(id) })
	s.guests = slices.Insert(s.guests, i, g)
	return g
}

// makeStore writes the initial state: members, guest configurations and resources.
func (s *sim) makeStore() {
	s.store = &store{s: s, data: map[string]record{}}
	s.check = newChecks(s)
	for _, n := range s.nodes {
		s.store.seed(model.NodePrefix+n.name, model.Node{Name: n.name, ID: n.i + 1, MemoryMiB: n.spec.memoryMiB})
	}
	res := &resources{states: map[model.VMID]pveconf.HAState{}, config: map[model.VMID]ha.Resource{}}
	homes := len(s.nodes)
	if r := newRNG(s.seed ^ 0x40e5); r.chance(25) { // all guests begin on one or two nodes
		homes = 1 + r.n(2)
	}
	for i, g := range s.guests {
		n := s.nodes[i%homes]
		s.store.seed(s.configKey(n.name, g.id), g.conf)
		if i == len(s.guests)-1 && i > 2 {
			continue // one guest stays outside HA
		}
		res.states[g.id] = pveconf.HAStarted
		res.config[g.id] = g.resource()
	}
	s.store.seed(haResourcesKey, res)
	s.seedRule()
	s.seedPolicy()
}

// seedRule gives some clusters a placement rule.
func (s *sim) seedRule() {
	r := newRNG(s.seed ^ 0x401e)
	if len(s.guests) < 3 || !r.chance(30) {
		return
	}
	text := s.ruleTexts()[r.n(3)]
	set, err := readRules(text, s.nodes)
	if err != nil {
		panic("sim: " + err.Error())
	}
	s.result.Placement = set.name
	s.store.seed(haRulesKey, set)
}

// seedPolicy draws the shutdown policy.
func (s *sim) seedPolicy() {
	r := newRNG(s.seed ^ 0xe4d)
	policies := []ha.ShutdownPolicy{ha.ShutdownConditional, ha.ShutdownFreeze, ha.ShutdownFailover, ha.ShutdownMigrate}
	dc, err := readDatacenter("ha: shutdown_policy=" + string(policies[r.n(len(policies))]) + "\n")
	if err != nil {
		panic("sim: " + err.Error())
	}
	s.store.seed(datacenterKey, dc)
}

// run simulates until the end or the first violation.
func (s *sim) run() {
	for _, n := range s.nodes {
		s.after(s.rng.between(0, 500*time.Millisecond), nil, n.boot)
	}
	for i := range s.plan.Faults {
		f := &s.plan.Faults[i]
		s.at(f.At, nil, func() { s.inject(f) })
	}
	s.at(s.plan.Over, nil, s.heal)
	s.at(s.plan.Over+s.plan.Bound, nil, s.check.converged)
	s.at(s.end-time.Millisecond, nil, func() {
		s.check.converged()
		s.check.rulesHold()
		s.check.quiet(s.end - 20*time.Second)
	})
	for s.violation == nil && s.step(s.end) {
	}
}

// sinceHeartbeat returns the time since a could last receive heartbeats from n.
func (s *sim) sinceHeartbeat(a, n *node) time.Duration {
	c := &s.contacts[a.i*len(s.nodes)+n.i]
	if c.up {
		return 0
	}
	return s.now - c.last
}

// notifyQuorumChanges wakes HA on the nodes that have gained or lost quorum.
func (s *sim) notifyQuorumChanges() {
	for _, n := range s.nodes {
		q := s.store.quorate(n)
		if q != n.quorate && n.agent != nil && n.agentProc.up {
			a := n.agent
			s.after(10*time.Millisecond, &n.agentProc, func() { a.ha.changed(a) })
		}
		n.quorate = q
	}
}

// updateContacts updates the heartbeat contacts after a process or link has changed state.
func (s *sim) updateContacts() {
	for _, a := range s.nodes {
		for _, n := range s.nodes {
			c := &s.contacts[a.i*len(s.nodes)+n.i]
			up := n.agentProc.runs() && s.linked(n, a)
			if up || c.up {
				c.last = s.now
			}
			c.up = up
		}
	}
}

func (s *sim) nodeNamed(name string) *node { return s.byName[name] }

func (s *sim) guest(id model.VMID) *guest {
	for _, g := range s.guests {
		if g.id == id {
			return g
		}
	}
	return nil
}

func (s *sim) tracing() bool { return s.out != nil }

// trace writes a trace line; a nil n is the world.
func (s *sim) trace(n *node, format string, args ...any) {
	if s.out == nil {
		return
	}
	name := "world"
	if n != nil {
		name = n.name
	}
	fmt.Fprintf(s.out, "%11.6f %-5s %s\n", s.now.Seconds(), name, fmt.Sprintf(format, args...))
}

// describe summarizes a guest's state for a violation message.
func (s *sim) describe(g *guest) string {
	var b strings.Builder
	for _, n := range s.nodes {
		if hasKey(s.store.data, s.configKey(n.name, g.id)) {
			fmt.Fprintf(&b, "its configuration is on %s (up: %v)", n.name, n.machine.up)
		}
	}
	for _, q := range g.qemus {
		fmt.Fprintf(&b, ", %s is %s (frozen: %v)", q, q.state, q.frozen)
	}
	if st, ok := s.store.data[model.HAStatusPrefix+g.sid].val.(ha.Status); ok {
		fmt.Fprintf(&b, ", status %s on %s: %s", st.State, st.Node, st.Reason)
	}
	return b.String()
}

func (s *sim) count(k Kind) { s.result.Injected[k]++ }

// move is one change of a guest's node.
type move struct {
	at       time.Duration
	from, to string
	recovery bool
}

func (g *guest) kind() string {
	if kind, _, _ := strings.Cut(g.sid, ":"); kind != "vm" {
		return kind
	}
	return ""
}

func (g *guest) storageList() []string { return []string{g.storage.name} }

func (g *guest) noLive() string {
	if g.kind() == "fa" {
		return "this guest type does not support live migration"
	}
	return ""
}

// haParams returns the production values with a shorter LockTimeout, because no storage here keeps a dead node's locks,
// and a run lasts ten minutes.
func haParams() ha.Params {
	p := ha.DefaultParams()
	p.LockTimeout = 30 * time.Second
	return p
}
