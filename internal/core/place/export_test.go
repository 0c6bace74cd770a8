package place

// Rebalance returns at most params.Moves bundles to move, best first, none if the balance is good enough. It does not look at
// Hold and Cooldown: see [Balancer].
func (p *Planner) Rebalance(params BalanceParams) []Move {
	return p.rebalance(params, params.Moves, func(string, string, string) bool { return false })
}
