package place

import (
	"cmp"
	"fmt"
	"slices"
)

// Evaluate checks for every HA guest that is not moving whether it may stay on its node, and whether a node of higher
// priority is available. It returns the resulting moves in SID order, each taking the earlier ones into account. It
// moves no guest for balance or for a soft rule. Guests of failed nodes are left to [Planner.Plan].
func (p *Planner) Evaluate() []Move {
	var out []Move
	for _, i := range p.sorted() {
		g := &p.guests[i]
		if !g.HA || g.Idle || g.target >= 0 || !p.presumedUp(g.node) || p.nodes[g.node].State == Suspect {
			continue
		}
		if g.rules == nil && g.Home == "" && p.isOnline(g.node) {
			continue
		}
		q := p.query(g.Request(Stay))
		d := p.decide(&q)
		if d.node < 0 || d.stay || d.node == g.node {
			continue
		}
		joinsPartner := p.scratch.together[d.node] > 0
		if !p.isOnline(g.node) && !joinsPartner && p.Unready != nil && p.Unready(g.sid, p.nodes[d.node].Name) {
			d = p.preferReady(&q)
		}
		m := Move{
			SID: g.sid, From: g.Node, To: p.nodes[d.node].Name, Reason: p.moveReason(&q, d),
			With: p.partnersToMove(&q, d.node),
		}
		p.Move(m.SID, m.To)
		out = append(out, m)
	}
	return out
}

// preferReady decides again without the unready nodes. If no other node is eligible, the first decision stands.
func (p *Planner) preferReady(q *query) decision {
	q.exclude = make(map[string]string)
	for _, n := range p.online {
		if name := p.nodes[n].Name; p.Unready(q.sid, name) {
			q.exclude[name] = "it is not ready for the guest"
		}
	}
	if d := p.decide(q); d.node >= 0 && !d.stay {
		return d
	}
	q.exclude = nil
	return p.decide(q)
}

// sorted returns the guests' indexes in SID order.
func (p *Planner) sorted() []int {
	out := make([]int, len(p.guests))
	for i := range out {
		out[i] = i
	}
	slices.SortFunc(out, func(a, b int) int { return cmp.Compare(p.guests[a].sid, p.guests[b].sid) })
	return out
}

// moveReason says why a guest leaves its node.
func (p *Planner) moveReason(q *query, d decision) string {
	from, to := p.nodes[q.node].Name, p.nodes[d.node].Name
	if d.node == q.home {
		return fmt.Sprintf("%s is available again, and %s left it for maintenance", to, q.sid)
	}
	if p.nodes[q.node].State != Online || p.scratch.why[q.node].kind != notRefused || !p.scratch.allowed[q.node] {
		return fmt.Sprintf("%s; %s is the best eligible node", p.why(q, q.node, d), to)
	}
	return fmt.Sprintf("%s has a higher priority than %s in rule %s", to, from, q.rules.Affinity.Rule)
}

// partnersToMove returns the guests that must stay with the guest of q, and are neither on n nor moving there.
func (p *Planner) partnersToMove(q *query, n int) []string {
	var out []string
	for _, i := range q.partners.together {
		if g := &p.guests[i]; !g.Idle && p.destination(g) != n {
			out = append(out, g.sid)
		}
	}
	return out
}

// Check returns why a user may not move a guest to target, or "", and the guests that a positive affinity rule would
// move along. A user may move a guest to a node of lower priority, or out of a node affinity that is not strict.
func (p *Planner) Check(sid, target string) (refusal string, partners []string) {
	i, ok := p.bySID[sid]
	if !ok {
		return sid + " is not a guest in this cluster", nil
	}
	n := p.index(target)
	if n < 0 {
		return target + " is not a node in this cluster", nil
	}
	q := p.query(p.guests[i].Request(Stay))
	p.applyRules(&q)
	if p.isOnline(n) && p.scratch.allowed[n] && p.scratch.why[n].kind == notRefused {
		p.scratch.why[n] = p.checkCapacity(&q, n)
	}
	if !p.isOnline(n) || !p.scratch.allowed[n] || p.scratch.why[n].kind != notRefused {
		return p.why(&q, n, decision{node: -1}), nil
	}
	return "", p.partnersToMove(&q, n)
}
