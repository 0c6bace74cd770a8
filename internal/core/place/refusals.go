package place

// Refusal is a node's own finding that it could not start a guest.
type Refusal struct {
	// Reason is a clause for the operator: "n2 cannot start it: ...".
	Reason string
	// Uncertain means that the start may succeed all the same. A guest that is down is then placed there if no other
	// node is eligible.
	Uncertain bool
}

// startRefusal returns node n's refusal of the guest of q. As a last resort, when no node was eligible otherwise,
// uncertain refusals are ignored, and so are all refusals after a failed start.
func (p *Planner) startRefusal(q *query, n int) refusal {
	r, refused := q.refusals[p.nodes[n].Name]
	if !refused || q.lastResort && (r.Uncertain || q.prefer == Next) {
		return refusal{}
	}
	return refusal{kind: cannotStart, text: r.Reason}
}
