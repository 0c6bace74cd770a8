package place

import (
	"math"
	"time"
)

// Move is a proposed move of a guest.
type Move struct {
	SID      string
	From, To string
	// Reason is a clause for the operator.
	Reason string
	// With names the guests that a rule moves along. Each also has its own Move.
	With []string
}

// Method is how the balancer picks a move.
type Method int

// The methods, with Proxmox VE's meaning of crs: ha-auto-rebalance-method=….
const (
	BruteForce Method = iota // the move that leaves the smallest imbalance
	TOPSIS                   // the move that TOPSIS ranks first
)

// BalanceParams define when the cluster is unbalanced, and when a move is worthwhile. Start from
// [DefaultBalanceParams].
type BalanceParams struct {
	// Threshold is the imbalance above which guests are moved. See [Planner.Imbalance].
	Threshold float64
	// MinSpread is the difference between the highest and lowest node load, as a fraction of capacity, below which
	// nothing is moved. It applies only in mode Dynamic, where noise on idle nodes looks like a large imbalance.
	MinSpread float64
	// Margin is the minimum relative reduction of the imbalance by a move.
	Margin float64
	// CostPerGiB is the reduction of the imbalance required per GiB of moved memory, in addition to Margin.
	CostPerGiB float64
	Method     Method
	// Moves is how many bundles may move at once, including those already moving. A bundle is a set of guests that a
	// positive affinity rule keeps together, or a single guest.
	Moves int
	// Hold is how long the imbalance must have been above Threshold.
	Hold time.Duration
	// Cooldown is how long a moved guest does not move back, unless its own load has changed.
	Cooldown time.Duration
}

// DefaultBalanceParams returns Proxmox VE's defaults. DESIGN.md explains the additional ones.
func DefaultBalanceParams() BalanceParams {
	return BalanceParams{
		Threshold: 0.3, MinSpread: 0.05, Margin: 0.1, CostPerGiB: 0.0005, Moves: 1, Hold: time.Minute,
		Cooldown: 10 * time.Minute,
	}
}

// Balancer holds the state that balancing needs across calls: since when the cluster has been unbalanced, and the
// recent moves. The zero value is ready, and it need not be persisted.
type Balancer struct {
	unbalanced bool
	mode       Mode // the mode in which the imbalance was measured
	since      time.Duration
	moved      map[string]departure
}

// departure is a past move.
type departure struct {
	at       time.Duration
	from     string
	cpu, mem float64 // the guest's load when it left, in CPUs and MiB
}

// Step evaluates the cluster at now and returns the moves to make, which it assumes will be executed. wake is when to
// call again even if nothing changes, or 0. All calls must use the same clock. b is not modified.
func (b Balancer) Step(
	now time.Duration, c Cluster, p BalanceParams,
) (next Balancer, moves []Move, wake time.Duration) {
	pl := NewPlanner(c)
	if !pl.isImbalanced(p) {
		b.unbalanced = false
		return b, nil, 0
	}
	if !b.unbalanced || b.mode != pl.mode { // an imbalance in another mode starts over
		b.unbalanced, b.mode, b.since = true, pl.mode, now
	}
	free := p.Moves - pl.moving()
	if free <= 0 {
		return b, nil, 0
	}
	if due := b.since + p.Hold; now < due {
		return b, nil, due
	}
	b.since = now
	moved := b.recent(now, p.Cooldown)
	moves = pl.rebalance(p, free, func(sid, from, to string) bool {
		return wouldMoveBack(moved, pl.guests[pl.bySID[sid]], to)
	})
	for _, m := range moves {
		g := pl.guests[pl.bySID[m.SID]]
		moved[m.SID] = departure{now, m.From, g.UsedCPUs, float64(g.UsedMiB)}
	}
	b.moved = moved
	return b, moves, now + p.Hold
}

// recent returns a copy of the moves within the cooldown.
func (b Balancer) recent(now, cooldown time.Duration) map[string]departure {
	out := make(map[string]departure, len(b.moved))
	for sid, d := range b.moved {
		if now-d.at < cooldown {
			out[sid] = d
		}
	}
	return out
}

// wouldMoveBack reports whether the guest recently left the node to, and its own load has not changed since.
func wouldMoveBack(moved map[string]departure, g guest, to string) bool {
	d, ok := moved[g.sid]
	const cpus, mib = 0.1, 64
	return ok && d.from == to && !changed(d.cpu, g.UsedCPUs, cpus) && !changed(d.mem, float64(g.UsedMiB), mib)
}

// changed reports whether a value changed by more than a quarter, and by more than noise.
func changed(before, now, noise float64) bool {
	return math.Abs(now-before) > max(0.25*max(before, now), noise)
}

// moving counts the moving guests; a bundle counts once.
func (p *Planner) moving() int {
	n := 0
	bundles := map[int]bool{}
	for i := range p.guests {
		g := &p.guests[i]
		if g.Idle || g.target < 0 {
			continue
		}
		if g.rules != nil && g.rules.Bundle > 0 {
			if bundles[g.rules.Bundle] {
				continue
			}
			bundles[g.rules.Bundle] = true
		}
		n++
	}
	return n
}
