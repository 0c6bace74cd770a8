package place

import "slices"

// Rebalance returns the moves of at most params.Moves bundles, best first. It ignores Hold and Cooldown; see
// [Balancer].
func (p *Planner) Rebalance(params BalanceParams) []Move {
	return p.rebalance(params, params.Moves, func(string, string, string) bool { return false })
}

// FailuresToTolerate returns the tolerance that [Planner.Admit] checks, for any number of failures.
func FailuresToTolerate(c Cluster, budget int) Tolerance {
	return NewPlanner(c).tolerance(len(c.Nodes), budget)
}

// WhatIf returns the recovery plan that this check uses for the lost nodes.
func WhatIf(c Cluster, lost ...string) []Placement {
	p := NewPlanner(c)
	var indexes []int
	for _, name := range lost {
		if i := p.index(name); i >= 0 && !slices.Contains(indexes, i) {
			indexes = append(indexes, i)
		}
	}
	return p.planFailure(indexes, p.byNode())
}
