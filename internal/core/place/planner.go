package place

import (
	"cmp"
	"math"
	"slices"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/rules"
)

// Planner is a cluster indexed for many queries. Each placement takes the earlier ones into account. It is not safe for
// concurrent use.
type Planner struct {
	// Unready, if set, reports that a node cannot accept a guest yet. [Planner.Evaluate] prefers other targets for the
	// guests of a node in maintenance.
	Unready func(sid, node string) bool

	c      Cluster
	mode   Mode // c.Mode, or a fallback if nodes have not reported enough data
	nodes  []node
	byName map[string]int
	guests []guest
	bySID  map[string]int
	online []int // indexes of nodes, by name

	classes  map[*rules.NodeAffinity][]class // the key nil means no affinity
	partners map[*rules.Resource]partners
	scratch  scratch

	work    int     // see Work
	trials  int     // number of open trials (checkpoints that the planner can roll back to)
	undoLog []guest // undo log of changed guests, while a trial is open
}

// node is a node and its current totals.
type node struct {
	Node
	storages map[string]bool
	domains  [3]string // the node's name, rack and site; "" for a missing label
	guests   int
	// configuredMiB and milliCPUs are the guests' configured totals. usedMilli and usedMiB are the measured usage,
	// adjusted for later placements.
	configuredMiB, milliCPUs int64
	usedMilli, usedMiB       int64
}

// guest is a guest with its nodes' indexes, -1 for none.
type guest struct {
	Guest
	sid          string
	node, target int
	rules        *rules.Resource
}

// class holds the online nodes that have one priority in a node affinity rule, sorted by name. first marks the highest
// priority.
type class struct {
	nodes []int
	first bool
}

// partners are the guests in the cluster that a guest's rules refer to.
type partners struct {
	together []int
	apart    []keepApart
}

type keepApart struct {
	guest    int
	rule     string
	partners bool
}

// scratch is memory that is reused for each query.
type scratch struct {
	why        []refusal
	allowed    []bool
	together   []int   // the number of the guest's positive affinity partners on each node
	alreadyMiB []int64 // their memory
	penalty    []int
	score      []float64
	eligible   []int
}

// NewPlanner indexes c, without modifying it.
func NewPlanner(c Cluster) *Planner {
	p := &Planner{
		c: c, byName: make(map[string]int, len(c.Nodes)), bySID: make(map[string]int, len(c.Guests)),
		partners: map[*rules.Resource]partners{},
	}
	p.c.Nodes, p.c.Guests = nil, nil
	for _, n := range c.Nodes {
		p.nodes = append(p.nodes, newNode(n))
	}
	slices.SortStableFunc(p.nodes, func(a, b node) int { return cmp.Compare(a.Name, b.Name) })
	for i, n := range p.nodes {
		p.byName[n.Name] = i
	}
	p.statesChanged()
	p.guests = make([]guest, 0, len(c.Guests))
	for _, g := range c.Guests {
		p.add(g)
	}
	n := len(p.nodes)
	p.scratch = scratch{
		why: make([]refusal, n), allowed: make([]bool, n), together: make([]int, n), alreadyMiB: make([]int64, n),
		penalty: make([]int, n), score: make([]float64, n), eligible: make([]int, 0, n),
	}
	return p
}

func newNode(n Node) node {
	out := node{
		Node: n, storages: make(map[string]bool, len(n.Storages)), usedMilli: milli(n.UsedCPUs), usedMiB: n.UsedMiB,
	}
	for _, s := range n.Storages {
		out.storages[s] = true
	}
	labels := rules.Node{Name: n.Name, Rack: n.Rack, Site: n.Site}
	for i, d := range []pveconf.Domain{pveconf.DomainNode, pveconf.DomainRack, pveconf.DomainSite} {
		out.domains[i] = labels.Domain(d)
	}
	return out
}

// milli converts CPUs to thousandths, so that sums do not depend on their order.
func milli(cpus float64) int64 { return int64(math.Round(1000 * cpus)) }

// statesChanged recomputes the online nodes and the effective mode.
func (p *Planner) statesChanged() {
	p.online = p.online[:0]
	p.classes = map[*rules.NodeAffinity][]class{}
	cpus, measured := true, true
	for i, n := range p.nodes {
		if n.State == Online {
			p.online = append(p.online, i)
			cpus = cpus && n.CPUs > 0 && n.MemoryMiB > 0
			measured = measured && n.Measured
		}
	}
	p.mode = p.c.Mode
	if p.mode == Dynamic && !measured {
		p.mode = Static
	}
	if !cpus {
		p.mode = Basic
	}
}

// index returns the index of the named node, or -1.
func (p *Planner) index(name string) int {
	if i, ok := p.byName[name]; ok {
		return i
	}
	return -1
}

func (p *Planner) isOnline(i int) bool { return i >= 0 && p.nodes[i].State == Online }

// presumedUp reports whether guests on node i are presumed to be running.
func (p *Planner) presumedUp(i int) bool {
	return i >= 0 && (p.nodes[i].State == Online || p.nodes[i].State == Suspect || p.nodes[i].State == Maintenance)
}

func (p *Planner) add(g Guest) int {
	sid := g.Name()
	i := len(p.guests)
	if old, ok := p.bySID[sid]; ok {
		i = old
		p.countUnmeasured(&p.guests[i], -1)
	} else {
		p.guests = append(p.guests, guest{})
		p.bySID[sid] = i
	}
	p.guests[i] = guest{Guest: g, sid: sid, node: p.index(g.Node), target: -1, rules: p.c.Rules.Of(sid)}
	if g.Target != "" && g.Target != g.Node {
		p.guests[i].target = p.index(g.Target)
	}
	p.countUnmeasured(&p.guests[i], 1)
	return i
}

// countUnmeasured adds or subtracts everything of a guest that its node's measurement does not include.
func (p *Planner) countUnmeasured(g *guest, sign int) {
	if g.Idle {
		return
	}
	if g.node >= 0 {
		p.addConfigured(g.node, g, sign)
		if g.Starting {
			p.addUsage(g.node, p.milliCPUs(g.CPUs, g.node), g.MemoryMiB, sign)
		}
	}
	if g.target >= 0 {
		p.addConfigured(g.target, g, sign)
		cpu, mem := p.usage(g, g.target)
		p.addUsage(g.target, cpu, mem, sign)
	}
}

// count adds or subtracts a guest completely, including its measured usage.
func (p *Planner) count(g *guest, sign int) {
	p.countUnmeasured(g, sign)
	if !g.Idle && !g.Starting && g.node >= 0 {
		p.addUsage(g.node, milli(g.UsedCPUs), g.UsedMiB, sign)
	}
}

func (p *Planner) addConfigured(n int, g *guest, sign int) {
	p.nodes[n].guests += sign
	p.nodes[n].configuredMiB += int64(sign) * g.MemoryMiB
	p.nodes[n].milliCPUs += int64(sign) * p.milliCPUs(g.CPUs, n)
}

func (p *Planner) addUsage(n int, cpu, mem int64, sign int) {
	p.nodes[n].usedMilli += int64(sign) * cpu
	p.nodes[n].usedMiB += int64(sign) * mem
}

// milliCPUs returns a guest's CPU limit on node n. Without a limit, that is all of the node's CPUs.
func (p *Planner) milliCPUs(cpus float64, n int) int64 {
	if cpus <= 0 {
		return 1000 * int64(p.nodes[n].CPUs)
	}
	return milli(cpus)
}

// usage returns the load that a guest would add to n: its measured usage, or its limits if it is starting.
func (p *Planner) usage(g *guest, n int) (cpu, mem int64) {
	if g.Starting {
		return p.milliCPUs(g.CPUs, n), g.MemoryMiB
	}
	return milli(g.UsedCPUs), g.UsedMiB
}

// load returns the load of node n in the current mode, as fractions of its capacity.
func (p *Planner) load(n int) (cpu, mem float64) {
	nd := &p.nodes[n]
	c, m := nd.milliCPUs, nd.configuredMiB
	if p.mode == Dynamic {
		c, m = max(nd.usedMilli, 0), max(nd.usedMiB, 0)
	}
	return float64(c) / float64(1000*nd.CPUs), float64(m) / float64(nd.MemoryMiB)
}

// Place records that a guest is starting on node, and removes it from its previous one. On an unknown node, it counts
// nowhere.
func (p *Planner) Place(r Request, node string) {
	i, ok := p.bySID[r.Name()]
	if !ok {
		i = p.add(Guest{
			VMID: r.VMID, SID: r.SID, MemoryMiB: r.MemoryMiB, CPUs: r.CPUs, Storages: r.Storages, Networks: r.Networks,
			Idle: true,
		})
		p.partners = map[*rules.Resource]partners{}
	}
	p.remember(i)
	g := &p.guests[i]
	p.count(g, -1)
	g.Node, g.Target, g.node, g.target = node, "", p.index(node), -1
	g.MemoryMiB, g.CPUs, g.Idle, g.Starting = r.MemoryMiB, r.CPUs, false, true
	p.count(g, 1)
}

// Move records that a listed guest is moving to target. It counts on both nodes until Place is called.
func (p *Planner) Move(sid, target string) {
	i, ok := p.bySID[sid]
	if !ok || p.index(target) == p.guests[i].node {
		return
	}
	p.remember(i)
	g := &p.guests[i]
	p.count(g, -1)
	g.Target, g.target = target, p.index(target)
	p.count(g, 1)
}

// partnersOf resolves the guests that r names.
func (p *Planner) partnersOf(r *rules.Resource) partners {
	if r == nil {
		return partners{}
	}
	if known, ok := p.partners[r]; ok {
		return known
	}
	var out partners
	for _, sid := range r.Together {
		if i, ok := p.bySID[sid]; ok {
			out.together = append(out.together, i)
		}
	}
	for _, a := range r.Apart {
		if i, ok := p.bySID[a.SID]; ok {
			out.apart = append(out.apart, keepApart{i, a.Rule, a.Partners})
		}
	}
	p.partners[r] = out
	return out
}

// classesOf groups the online nodes by their priority in r's node affinity.
func (p *Planner) classesOf(r *rules.Resource) []class {
	var a *rules.NodeAffinity
	if r != nil {
		a = r.Affinity
	}
	if known, ok := p.classes[a]; ok {
		return known
	}
	out := p.sortClasses(a)
	p.classes[a] = out
	return out
}

func (p *Planner) sortClasses(a *rules.NodeAffinity) []class {
	if a == nil {
		return []class{{p.online, true}}
	}
	const others = -1 // lower than any priority
	byPriority := map[int][]int{}
	for _, n := range p.online {
		pri, named := a.Priority[p.nodes[n].Name]
		if !named {
			pri = others
		}
		if named || !a.Strict {
			byPriority[pri] = append(byPriority[pri], n)
		}
	}
	priorities := make([]int, 0, len(byPriority))
	for pri := range byPriority {
		priorities = append(priorities, pri)
	}
	slices.SortFunc(priorities, func(a, b int) int { return cmp.Compare(b, a) })
	var out []class
	for i, pri := range priorities {
		out = append(out, class{byPriority[pri], i == 0})
	}
	return out
}

// destination returns the online node on which a guest is or will be running, or -1.
func (p *Planner) destination(g *guest) int {
	switch {
	case g.Idle:
		return -1
	case p.isOnline(g.target):
		return g.target
	case p.isOnline(g.node):
		return g.node
	}
	return -1
}
