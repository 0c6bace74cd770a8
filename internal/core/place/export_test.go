package place

import "slices"

// Rebalance returns at most params.Moves bundles to move, best first, none if the balance is good enough. It does not look at
// Hold and Cooldown: see [Balancer].
func (p *Planner) Rebalance(params BalanceParams) []Move {
	return p.rebalance(params, params.Moves, func(string, string, string) bool { return false })
}

// FailuresToTolerate is the count that [Planner.Admit] rests on, without a limit.
func FailuresToTolerate(c Cluster, budget int) Tolerance {
	return NewPlanner(c).tolerance(len(c.Nodes), budget)
}

// WhatIf is the plan for the loss of nodes that this count rests on.
func WhatIf(c Cluster, lost ...string) []Placement {
	p := NewPlanner(c)
	var indexes []int
	for _, name := range lost {
		if i := p.index(name); i >= 0 && !slices.Contains(indexes, i) {
			indexes = append(indexes, i)
		}
	}
	return p.without(indexes, p.byNode())
}
