package place

import (
	"cmp"
	"slices"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/rules"
)

// query is a request with its names resolved.
type query struct {
	sid      string
	self     int // -1 if the cluster does not list it
	rules    *rules.Resource
	partners partners
	// memMiB is the guest's own memory, or that of a whole bundle. partnersMiB is that of its partners, the guests that
	// a positive affinity rule would move along.
	memMiB      int64
	cpus        float64
	partnersMiB int64
	storages    []string // including those of the partners
	ownStorages []string // without those of the partners
	// networks and ownNetworks are like storages and ownStorages.
	networks, ownNetworks []string
	// planned is [Request.Planned]. lastResort also accepts nodes with a network fault or a refusal that might not
	// prevent the start.
	planned, lastResort bool

	refusals map[string]Refusal
	exclude  map[string]string
	tried    []string
	prefer   Preference
	node     int
	home     int
	// noFailback makes it stay on an allowed node even if a node of higher priority is available.
	noFailback bool
}

func (p *Planner) query(r Request) query {
	q := query{
		sid: r.Name(), self: -1, memMiB: r.MemoryMiB, cpus: r.CPUs, storages: r.Storages, exclude: r.Exclude,
		tried:  r.Tried,
		prefer: r.Prefer, node: p.index(r.Node), home: p.index(r.Home), noFailback: r.NoFailback,
		networks: r.Networks, ownNetworks: r.Networks, planned: r.Planned || r.Prefer == Stay, refusals: r.Refusals,
	}
	if i, ok := p.bySID[q.sid]; ok {
		q.self = i
	}
	q.rules = p.c.Rules.Of(q.sid)
	q.partners = p.partnersOf(q.rules)
	p.addPartnerNeeds(&q)
	return q
}

// addPartnerNeeds adds the needs of the partners (guests that a positive affinity rule keeps with it) that would follow
// the guest. With Best, as in a recovery, those are only the HA partners whose node has failed.
func (p *Planner) addPartnerNeeds(q *query) {
	own := q.storages
	for _, i := range q.partners.together {
		g := &p.guests[i]
		if g.Idle || q.prefer == Best && (!g.HA || p.destination(g) >= 0) {
			continue
		}
		q.partnersMiB += g.MemoryMiB
		q.storages, q.networks = union(q.storages, g.needs(q.prefer)), union(q.networks, g.Networks)
	}
	q.ownStorages = own
}

// decision is the result of a query. eligible holds the eligible nodes, best first.
type decision struct {
	node     int // -1 for none
	stay     bool
	eligible []int
}

// decide finds a node for q, and leaves the reasons for refused nodes in p.scratch.why.
func (p *Planner) decide(q *query) decision {
	if q.rules == nil && q.prefer == Stay && p.isOnline(q.node) && (q.home < 0 || q.home == q.node) {
		clear(p.scratch.penalty)
		clear(p.scratch.score)
		return decision{node: q.node, stay: true}
	}
	d := p.search(q)
	if d.node < 0 && q.prefer == Best && q.partnersMiB > 0 {
		// No node fits all partners, so place at least this guest.
		q.partnersMiB, q.storages, q.networks = 0, q.ownStorages, q.ownNetworks
		d = p.search(q)
	}
	if d.node < 0 && !q.planned && (len(q.refusals) > 0 || p.anyNetworkFault(q.networks)) {
		q.lastResort = true
		d = p.search(q)
	}
	return d
}

// search tries the priority classes of the guest's node affinity, highest first.
func (p *Planner) search(q *query) decision {
	p.applyRules(q)
	mayStay := p.acceptable(q)
	if q.prefer == Stay && q.noFailback && mayStay {
		return decision{node: q.node, stay: true}
	}
	classes := p.classesOf(q.rules)
	for _, c := range classes {
		if d, done := p.bestInClass(q, c); done {
			return d
		}
		if q.prefer == Next || q.prefer == Stay && mayStay {
			break
		}
	}
	if q.prefer == Stay && p.presumedUp(q.node) {
		return decision{node: q.node, stay: true}
	}
	return decision{node: -1}
}

// acceptable reports whether the guest violates no strict rule on its current node.
func (p *Planner) acceptable(q *query) bool {
	return p.isOnline(q.node) && p.scratch.allowed[q.node] &&
		(p.scratch.why[q.node].kind == notRefused || p.scratch.together[q.node] > 0)
}

// applyRules records the effect of the rules on each node. Priorities and positive affinity are applied later.
func (p *Planner) applyRules(q *query) {
	clear(p.scratch.why)
	clear(p.scratch.allowed)
	clear(p.scratch.together)
	clear(p.scratch.alreadyMiB)
	clear(p.scratch.penalty)
	clear(p.scratch.score)
	for _, c := range p.classesOf(q.rules) {
		for _, n := range c.nodes {
			p.scratch.allowed[n] = true
		}
	}
	for _, i := range q.partners.together {
		if n := p.destination(&p.guests[i]); n >= 0 {
			p.scratch.together[n]++
			p.scratch.alreadyMiB[n] += p.guests[i].MemoryMiB
		}
	}
	for _, a := range q.partners.apart {
		g := &p.guests[a.guest]
		if g.Idle || a.partners && q.prefer != Best {
			continue
		}
		for _, n := range [2]int{g.node, g.target} {
			if p.isOnline(n) && p.scratch.why[n].kind == notRefused {
				p.scratch.why[n] = refusal{kind: keptApart, guest: a.guest, rule: a.rule}
			}
		}
	}
	if q.rules != nil {
		for _, g := range q.rules.Others {
			p.applyGroupRule(q, g)
		}
	}
}

// applyGroupRule records the effect of a rack, site or soft (non-strict) rule on each node.
func (p *Planner) applyGroupRule(q *query, g *rules.Group) {
	level := slices.Index([]pveconf.Domain{pveconf.DomainNode, pveconf.DomainRack, pveconf.DomainSite}, g.Domain)
	taken := map[string]int{}
	for _, sid := range g.Resources {
		i, ok := p.bySID[sid]
		if !ok || i == q.self || p.guests[i].Idle || slices.Contains(q.partners.together, i) {
			continue
		}
		for _, n := range p.occupiedNodes(&p.guests[i], g.Negative) {
			taken[p.nodes[n].domains[level]]++
		}
	}
	busiestDomain := ""
	for d, n := range taken {
		if d != "" &&
			(busiestDomain == "" || n > taken[busiestDomain] || n == taken[busiestDomain] && d < busiestDomain) {
			busiestDomain = d
		}
	}
	for _, n := range p.online {
		d := p.nodes[n].domains[level]
		violates := d == "" || g.Negative && taken[d] > 0 || !g.Negative && busiestDomain != "" && d != busiestDomain
		switch {
		case !violates:
		case !g.Strict:
			p.scratch.penalty[n] += g.Weight
		case p.scratch.why[n].kind == notRefused && d == "":
			p.scratch.why[n] = refusal{kind: noLabel, rule: g.Rule, text: string(g.Domain)}
		case p.scratch.why[n].kind == notRefused && g.Negative:
			p.scratch.why[n] = refusal{kind: domainTaken, rule: g.Rule, text: string(g.Domain)}
		case p.scratch.why[n].kind == notRefused:
			p.scratch.why[n] = refusal{kind: otherDomain, rule: g.Rule, text: string(g.Domain)}
		}
	}
}

// occupiedNodes returns the nodes that a guest blocks for a negative rule, or the one to which it draws others for a
// positive rule. A guest on a suspect node or one in maintenance still blocks, but draws no others.
func (p *Planner) occupiedNodes(g *guest, negative bool) []int {
	if !negative {
		if n := p.destination(g); n >= 0 {
			return []int{n}
		}
		return nil
	}
	var out []int
	for _, n := range [2]int{g.node, g.target} {
		if p.presumedUp(n) {
			out = append(out, n)
		}
	}
	return out
}

// bestInClass finds the best node of a priority class; done is false if there is none.
func (p *Planner) bestInClass(q *query, c class) (d decision, done bool) {
	candidates := p.scratch.eligible[:0]
	for _, n := range c.nodes {
		if p.scratch.why[n].kind == notRefused && q.prefer == Next && slices.Contains(q.tried, p.nodes[n].Name) {
			p.scratch.why[n] = refusal{kind: triedBefore}
		}
		if p.scratch.why[n].kind == notRefused {
			candidates = append(candidates, n)
		}
	}
	candidates = p.keepTogether(q, candidates)
	if q.home >= 0 && slices.Contains(candidates, q.home) &&
		(q.home == q.node || p.checkCapacity(q, q.home).kind == notRefused) {
		return decision{node: q.home, stay: q.home == q.node, eligible: []int{q.home}}, true
	}
	if q.prefer == Stay && q.node >= 0 && slices.Contains(candidates, q.node) {
		return decision{node: q.node, stay: true}, true
	}
	eligible := candidates[:0]
	for _, n := range candidates {
		if p.scratch.why[n] = p.checkCapacity(q, n); p.scratch.why[n].kind == notRefused {
			eligible = append(eligible, n)
		}
	}
	if len(eligible) == 0 {
		return decision{}, false
	}
	p.order(q, eligible)
	return decision{node: p.pick(q, eligible), eligible: eligible}, true
}

// keepTogether restricts nodes to the one with most of the guest's partners, if any has one.
func (p *Planner) keepTogether(q *query, nodes []int) []int {
	bestNode := -1
	for _, n := range nodes {
		if t := p.scratch.together[n]; t > 0 && (bestNode < 0 || t > p.scratch.together[bestNode]) {
			bestNode = n
		}
	}
	if bestNode < 0 && q.prefer == Best {
		// If the partners are in a lower class, the guest starts there and they later move together. If it may not run
		// on their node, it waits until they have left.
		for _, n := range p.online {
			if p.scratch.together[n] > 0 && p.scratch.allowed[n] &&
				(bestNode < 0 || p.scratch.together[n] > p.scratch.together[bestNode]) {
				bestNode = n
			}
		}
	}
	if bestNode < 0 {
		return nodes
	}
	out := nodes[:0]
	for _, n := range nodes {
		if n == bestNode {
			out = append(out, n)
		} else {
			p.scratch.why[n] = refusal{kind: keptTogether, node: bestNode}
		}
	}
	return out
}

// order sorts nodes by soft rule penalty, then by the mode's score, then by name.
func (p *Planner) order(q *query, nodes []int) {
	p.scores(q)
	slices.SortFunc(nodes, func(a, b int) int {
		return cmp.Or(cmp.Compare(p.scratch.penalty[a], p.scratch.penalty[b]),
			cmp.Compare(p.scratch.score[b], p.scratch.score[a]),
			cmp.Compare(a, b))
	})
}

// pick returns the first node or, after a failed start, the one after the guest's own.
func (p *Planner) pick(q *query, ordered []int) int {
	if q.prefer == Next {
		if i := slices.Index(ordered, q.node); i >= 0 && i < len(ordered)-1 {
			return ordered[i+1]
		}
	}
	return ordered[0]
}

// scores fills p.scratch.score; higher is better. The guest's current load is excluded.
func (p *Planner) scores(q *query) {
	if q.self >= 0 {
		p.count(&p.guests[q.self], -1)
		defer p.count(&p.guests[q.self], 1)
	}
	if p.mode == Basic {
		for _, n := range p.online {
			p.scratch.score[n] = -float64(p.nodes[n].guests)
		}
		return
	}
	cpu, mem := make([]float64, len(p.online)), make([]float64, len(p.online))
	for i, n := range p.online {
		cpu[i], mem[i] = p.load(n)
	}
	l := newLoads(cpu, mem)
	var t topsis
	alternatives := make([][criteria]float64, len(p.online))
	for i, n := range p.online {
		c := change{at: i, cpu: cpu[i], mem: mem[i] + float64(q.memMiB)/float64(p.nodes[n].MemoryMiB)}
		c.cpu += float64(p.milliCPUs(q.cpus, n)) / float64(1000*p.nodes[n].CPUs)
		alternatives[i] = l.alternative(c, change{at: -1})
		t.add(alternatives[i])
	}
	for i, n := range p.online {
		p.scratch.score[n] = t.score(alternatives[i])
	}
}

// checkCapacity returns why node n cannot take the guest, apart from rules.
func (p *Planner) checkCapacity(q *query, n int) refusal {
	nd := &p.nodes[n]
	if why, ok := q.exclude[nd.Name]; ok {
		return refusal{kind: excluded, text: why}
	}
	for _, s := range q.storages {
		if !nd.storages[s] {
			return refusal{kind: noStorage, text: s}
		}
	}
	if r := p.networkRefusal(q, n); r.kind != notRefused {
		return r
	}
	if r := p.startRefusal(q, n); r.kind != notRefused {
		return r
	}
	if nd.MemoryMiB <= 0 {
		return refusal{kind: memoryUnknown}
	}
	used := nd.configuredMiB - p.ownMiB(q, n)
	need := q.memMiB + q.partnersMiB - p.partnersMiBOn(q, n)
	if !p.c.Memory.Allows(nd.MemoryMiB, used, need) {
		return refusal{kind: memoryFull, used: used, need: need}
	}
	return refusal{}
}

// ownMiB returns the guest's own share of n's configured memory.
func (p *Planner) ownMiB(q *query, n int) int64 {
	if q.self < 0 {
		return 0
	}
	if g := &p.guests[q.self]; !g.Idle && (g.node == n || g.target == n) {
		return g.MemoryMiB
	}
	return 0
}

// partnersMiBOn returns the memory of the partners that are already on n.
func (p *Planner) partnersMiBOn(q *query, n int) int64 {
	if q.partnersMiB == 0 || q.prefer == Best {
		return 0
	}
	return p.scratch.alreadyMiB[n]
}
