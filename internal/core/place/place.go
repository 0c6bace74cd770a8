// Package place decides on which node a guest runs. Given a request and a cluster, it returns a node, and for every
// other node why it was refused or how it ranks.
//
// It is pure and deterministic, so all nodes get the same result. It knows nothing of leases or migrations, and package
// rules interprets the rules. A class is the set of nodes with one priority in a guest's node affinity rule. A guest's
// partners are the guests that a positive affinity rule keeps on its node; together they form a bundle.
//
// Invariant: no placement violates a strict rule, and every refused node gets a reason. Start reading with
// [Planner.Choose]. DESIGN.md describes the semantics of rules and scores.
package place

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Verdict is the result of a placement for one node.
type Verdict struct {
	Node string
	// OK means that the node could take the guest. If any is OK, exactly one is Chosen.
	OK     bool
	Chosen bool
	// Reason is a clause for the operator: "n2 has no storage nas".
	Reason string
	// Guests is the number of other guests there. LoadPercent is the configured memory, including the guest, as a
	// percentage of the node's. Score is the Static or Dynamic score from 0 to 1; higher is better. All are 0 for a
	// refused node.
	Guests      int
	LoadPercent float64
	Score       float64
	// Penalty is the total weight of the soft rules that the placement would violate.
	Penalty int
}

// Choose returns the best node for r, counting earlier placements. The node is in the highest class of the guest's node
// affinity that has an eligible one, satisfies its resource affinities and, if possible, also fits its partners from
// failed nodes. Ties are broken by soft rules, then by the mode (fewest guests, or the best CPU and memory score), then
// by name.
//
// It returns "" if every node is refused, and the guest's own node if it should stay. The verdicts are sorted: the
// chosen node, the other eligible ones, and the refused ones by name.
func (p *Planner) Choose(r Request) (node string, verdicts []Verdict) {
	q := p.query(r)
	d := p.decide(&q)
	verdicts = p.verdicts(&q, d)
	if d.node < 0 {
		return "", verdicts
	}
	return p.nodes[d.node].Name, verdicts
}

// verdicts returns the verdict of each node.
func (p *Planner) verdicts(q *query, d decision) []Verdict {
	out := make([]Verdict, 0, len(p.nodes))
	if d.node >= 0 {
		out = append(out, p.chosenVerdict(q, d))
	}
	for _, n := range d.eligible {
		if n != d.node {
			out = append(out, p.eligibleVerdict(q, n))
		}
	}
	for n := range p.nodes {
		if n != d.node && !slices.Contains(d.eligible, n) {
			out = append(out, Verdict{Node: p.nodes[n].Name, Reason: p.why(q, n, d)})
		}
	}
	return out
}

// chosenVerdict returns the verdict of the chosen node.
func (p *Planner) chosenVerdict(q *query, d decision) Verdict {
	v := p.eligibleVerdict(q, d.node)
	v.Chosen = true
	if d.stay {
		v.Reason = fmt.Sprintf("%s is on %s already", q.sid, v.Node)
	}
	return v
}

// eligibleVerdict returns the verdict of an eligible node.
func (p *Planner) eligibleVerdict(q *query, n int) Verdict {
	nd := &p.nodes[n]
	v := Verdict{Node: nd.Name, OK: true, Guests: nd.guests, Penalty: p.scratch.penalty[n]}
	used := nd.configuredMiB - p.ownMiB(q, n)
	if q.self >= 0 && !p.guests[q.self].Idle && (p.guests[q.self].node == n || p.guests[q.self].target == n) {
		v.Guests--
	}
	if nd.MemoryMiB > 0 {
		v.LoadPercent = 100 * float64(used+q.memMiB) / float64(nd.MemoryMiB)
	}
	v.Reason = fmt.Sprintf("%s has %s and would have %.0f %% of its memory allocated",
		nd.Name, otherGuests(v.Guests), v.LoadPercent)
	if p.mode != Basic {
		v.Score = p.scratch.score[n]
		cpu, mem := p.load(n)
		v.Reason += fmt.Sprintf(" (%s: currently %.0f %% CPU and %.0f %% memory, score %.2f)",
			p.mode, 100*cpu, 100*mem, v.Score)
	}
	for _, name := range q.ownNetworks {
		if f, faulty := nd.NetworkFaults[name]; faulty {
			v.Reason += ", although " + f.Reason
		}
	}
	if v.Penalty > 0 {
		v.Reason += fmt.Sprintf(", violating non-strict rules with a total weight of %d", v.Penalty)
	}
	return v
}

func otherGuests(n int) string {
	if n == 1 {
		return "1 other guest"
	}
	return fmt.Sprintf("%d other guests", n)
}

// Placement is the result for one request of a plan.
type Placement struct {
	Request Request
	Node    string // "" if every node was refused
	// Verdicts holds only the chosen node's verdict, or those of all nodes if none was chosen.
	Verdicts []Verdict
}

// Plan places several guests in SID order, each taking the earlier ones into account. If some do not fit, it places the
// largest first instead, provided that more fit that way. An unplaced guest counts only where the cluster lists it. The
// placements remain in the planner.
func (p *Planner) Plan(rs []Request) []Placement {
	byName := sortedBySID(rs)
	t := p.trial()
	defer t.end()
	plan := p.placeAll(byName, false)
	unplacedCount := unplaced(plan)
	if unplacedCount == 0 {
		return plan
	}
	t.undo()
	bySize := slices.Clone(byName)
	slices.SortStableFunc(bySize, func(a, b Request) int { return cmp.Compare(b.MemoryMiB, a.MemoryMiB) })
	better := unplaced(p.placeAll(bySize, false)) < unplacedCount
	t.undo()
	if better {
		return p.placeAll(bySize, true)
	}
	return p.placeAll(byName, true)
}

// sortedBySID returns a copy of rs with every SID set, sorted by it.
func sortedBySID(rs []Request) []Request {
	rs = slices.Clone(rs)
	for i := range rs {
		rs[i].SID = rs[i].Name()
	}
	slices.SortStableFunc(rs, func(a, b Request) int { return cmp.Compare(a.SID, b.SID) })
	return rs
}

func unplaced(plan []Placement) int {
	n := 0
	for _, pl := range plan {
		if pl.Node == "" {
			n++
		}
	}
	return n
}

// placeAll places rs in order. With explain, it also gives the verdicts for unplaced guests.
func (p *Planner) placeAll(rs []Request, explain bool) []Placement {
	out := make([]Placement, 0, len(rs))
	for _, r := range rs {
		q := p.query(r)
		d := p.decide(&q)
		pl := Placement{Request: r}
		switch {
		case d.node >= 0:
			v := p.chosenVerdict(&q, d)
			pl.Node, pl.Verdicts = v.Node, []Verdict{v}
			p.Place(r, v.Node)
		case explain:
			pl.Verdicts = p.verdicts(&q, d)
		}
		out = append(out, pl)
	}
	return out
}

// Explain summarizes the verdicts of a choice in one sentence: why that node was chosen, or why none was.
func Explain(verdicts []Verdict) string {
	if len(verdicts) == 0 {
		return "the cluster has no nodes"
	}
	if v := verdicts[0]; v.Chosen && strings.HasSuffix(v.Reason, " already") {
		return v.Reason
	} else if v.Chosen {
		return v.Reason + ", which makes it the best eligible node"
	}
	const maxReasons = 8
	reasons := make([]string, 0, maxReasons)
	for i, v := range verdicts {
		if i == maxReasons && len(verdicts) > maxReasons+1 {
			reasons = append(reasons, fmt.Sprintf("and %d more nodes", len(verdicts)-maxReasons))
			break
		}
		reasons = append(reasons, v.Reason)
	}
	return "no eligible node: " + strings.Join(reasons, "; ")
}
