package place

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
)

// Imbalance returns the coefficient of variation of (cpu+memory)/2 over the online nodes. It is 0 in mode Basic, which
// ignores load.
func (p *Planner) Imbalance() float64 {
	if p.mode == Basic {
		return 0
	}
	s := p.newSpread()
	return s.imbalance()
}

// isImbalanced reports whether the imbalance is large enough to act on.
func (p *Planner) isImbalanced(params BalanceParams) bool {
	if p.mode == Basic || len(p.online) == 0 {
		return false
	}
	s := p.newSpread()
	if p.mode == Dynamic && slices.Max(s.load)-slices.Min(s.load) < params.MinSpread {
		return false
	}
	return s.imbalance() > params.Threshold
}

// spread holds the nodes' loads and their sums, to compute the imbalance after a move in constant time.
type spread struct {
	load    []float64 // (cpu+memory)/2, indexed like Planner.online
	mean    float64
	squares float64 // of the differences from the mean
}

func (p *Planner) newSpread() spread {
	s := spread{load: make([]float64, len(p.online))}
	for i, n := range p.online {
		cpu, mem := p.load(n)
		s.load[i] = (cpu + mem) / 2
		s.mean += s.load[i] / float64(len(p.online))
	}
	for _, l := range s.load {
		s.squares += (l - s.mean) * (l - s.mean)
	}
	return s
}

func (s *spread) imbalance() float64 { return imbalance(s.squares, s.mean, len(s.load)) }

func imbalance(squares, mean float64, n int) float64 {
	if n < 2 || mean <= 0 {
		return 0
	}
	return rounded(math.Sqrt(max(squares, 0)/float64(n)) / mean)
}

// imbalanceWith returns the imbalance if nodes a and b had the given loads.
func (s *spread) imbalanceWith(a int, loadA float64, b int, loadB float64) float64 {
	n := float64(len(s.load))
	shift := (loadA - s.load[a] + loadB - s.load[b]) / n
	squares := s.squares
	for _, c := range [2]struct {
		at  int
		new float64
	}{{a, loadA}, {b, loadB}} {
		before, after := s.load[c.at]-s.mean, c.new-s.mean
		squares += after*after - before*before
	}
	return imbalance(squares-n*shift*shift, s.mean+shift, len(s.load))
}

// candidate is a bundle that could move: a guest and those that an affinity rule keeps with it.
type candidate struct {
	members []int // sorted by SID; the first is the bundle's leader
	from    int   // index into Planner.online
	memMiB  int64 // configured
	targets []int // indexes into Planner.online
	// freedCPU and freedMem are the load that leaves from, as fractions of its capacity.
	freedCPU, freedMem float64
}

// option is a move of a candidate to one node.
type option struct {
	candidate *candidate
	to        int
	imbalance float64
}

// rebalance returns the moves of at most n bundles, each taking the earlier ones into account. It skips those that veto
// rejects.
func (p *Planner) rebalance(params BalanceParams, n int, veto func(sid, from, to string) bool) []Move {
	t := p.trial()
	defer t.end()
	defer t.undo()
	var out []Move
	for range n {
		if !p.isImbalanced(params) {
			break
		}
		current := p.Imbalance()
		best, ok := p.best(params.Method, veto)
		if !ok {
			break
		}
		gib := float64(best.candidate.memMiB) / 1024
		if gain := current - best.imbalance - params.CostPerGiB*gib; gain <= 0 || gain/current < params.Margin {
			break
		}
		out = append(out, p.apply(best, current)...)
	}
	return out
}

// apply moves the bundle in the planner, as if it had arrived.
func (p *Planner) apply(o option, now float64) []Move {
	var sids []string
	for _, m := range o.candidate.members {
		sids = append(sids, p.guests[m].sid)
	}
	from, to := p.online[o.candidate.from], p.online[o.to]
	var out []Move
	for i, m := range o.candidate.members {
		g := &p.guests[m]
		p.remember(m)
		out = append(out, Move{
			SID: g.sid, From: p.nodes[from].Name, To: p.nodes[to].Name, With: slices.Delete(slices.Clone(sids), i, i+1),
			Reason: fmt.Sprintf("migrating %s to %s reduces the imbalance from %.2f to %.2f",
				strings.Join(sids, ", "), p.nodes[to].Name, now, o.imbalance),
		})
		p.pin(g, to)
	}
	return out
}

// pin puts a running guest and its usage on n, and keeps it from moving again.
func (p *Planner) pin(g *guest, n int) {
	p.count(g, -1)
	g.Node, g.node, g.target, g.NoRebalance = p.nodes[n].Name, n, -1, true
	p.count(g, 1)
}

// best returns the best option according to the method.
func (p *Planner) best(m Method, veto func(sid, from, to string) bool) (option, bool) {
	if p.mode == Basic || len(p.online) < 2 {
		return option{}, false
	}
	b := newEvaluator(p)
	var best option
	var score float64
	var t topsis
	candidates := p.candidates(veto)
	if m == TOPSIS {
		for i := range candidates {
			for _, to := range candidates[i].targets {
				t.add(b.alternative(&candidates[i], to))
			}
		}
	}
	for i := range candidates {
		c := &candidates[i]
		for _, to := range c.targets {
			switch o := (option{c, to, b.imbalanceAfter(c, to)}); m {
			case TOPSIS:
				if s := t.score(b.alternative(c, to)); best.candidate == nil || s > score {
					best, score = o, s
				}
			default:
				if best.candidate == nil || o.imbalance < best.imbalance {
					best = o
				}
			}
		}
	}
	return best, best.candidate != nil
}

// evaluator computes the effect of options.
type evaluator struct {
	p      *Planner
	spread spread
	loads  loads
}

func newEvaluator(p *Planner) *evaluator {
	cpu, mem := make([]float64, len(p.online)), make([]float64, len(p.online))
	for i, n := range p.online {
		cpu[i], mem[i] = p.load(n)
	}
	return &evaluator{p, p.newSpread(), newLoads(cpu, mem)}
}

// changes returns the two nodes' loads after c has moved.
func (b *evaluator) changes(c *candidate, to int) (from, target change) {
	from = change{c.from, max(b.loads.cpu[c.from]-c.freedCPU, 0), max(b.loads.mem[c.from]-c.freedMem, 0)}
	target = change{to, b.loads.cpu[to], b.loads.mem[to]}
	for _, m := range c.members {
		cpu, mem := b.p.share(&b.p.guests[m], b.p.online[to])
		target.cpu += cpu
		target.mem += mem
	}
	return from, target
}

func (b *evaluator) imbalanceAfter(c *candidate, to int) float64 {
	f, t := b.changes(c, to)
	return b.spread.imbalanceWith(f.at, (f.cpu+f.mem)/2, t.at, (t.cpu+t.mem)/2)
}

func (b *evaluator) alternative(c *candidate, to int) [criteria]float64 {
	return b.loads.alternative(b.changes(c, to))
}

// share returns a guest's load on node n in the current mode, as fractions of the node's capacity.
func (p *Planner) share(g *guest, n int) (cpu, mem float64) {
	c, m := p.milliCPUs(g.CPUs, n), g.MemoryMiB
	if p.mode == Dynamic {
		c, m = p.usage(g, n)
	}
	return float64(c) / float64(1000*p.nodes[n].CPUs), float64(m) / float64(p.nodes[n].MemoryMiB)
}

// candidates returns the bundles that could move, with their possible targets, in the SID order of their leaders.
func (p *Planner) candidates(veto func(sid, from, to string) bool) []candidate {
	position := make(map[int]int, len(p.online))
	for i, n := range p.online {
		position[n] = i
	}
	var out []candidate
	seen := map[int]bool{}
	for _, i := range p.sorted() {
		g := &p.guests[i]
		if g.rules != nil && g.rules.Bundle > 0 {
			if seen[g.rules.Bundle] {
				continue
			}
			seen[g.rules.Bundle] = !g.Idle
		}
		c, ok := p.candidate(i)
		if !ok {
			continue
		}
		c.from = position[g.node]
		for _, n := range p.targets(&c) {
			if !veto(g.sid, p.nodes[g.node].Name, p.nodes[n].Name) {
				c.targets = append(c.targets, position[n])
			}
		}
		if len(c.targets) > 0 {
			out = append(out, c)
		}
	}
	return out
}

// candidate returns the bundle that guest i leads. ok is false unless all its members are running HA guests on one
// online node, none of which is starting, moving or exempt.
func (p *Planner) candidate(i int) (c candidate, ok bool) {
	g := &p.guests[i]
	c.members = []int{i}
	for _, m := range p.partnersOf(g.rules).together {
		if !p.guests[m].Idle {
			c.members = append(c.members, m)
		}
	}
	slices.SortFunc(c.members[1:], func(a, b int) int { return cmp.Compare(p.guests[a].sid, p.guests[b].sid) })
	for _, m := range c.members {
		o := &p.guests[m]
		if !o.HA || o.Idle || o.Starting || o.NoRebalance || o.target >= 0 || o.node != g.node || !p.isOnline(o.node) {
			return candidate{}, false
		}
		cpu, mem := p.share(o, o.node)
		c.freedCPU += cpu
		c.freedMem += mem
		c.memMiB += o.MemoryMiB
	}
	return c, true
}

// targets returns the eligible nodes of the highest node affinity priority on which a bundle has no higher soft rule
// penalty than now.
func (p *Planner) targets(c *candidate) []int {
	g := &p.guests[c.members[0]]
	classes := p.classesOf(g.rules)
	if len(classes) == 0 {
		return nil
	}
	q := p.query(g.Request(Best))
	q.memMiB, q.planned = c.memMiB, true
	for _, m := range c.members[1:] {
		q.storages = append(slices.Clone(q.storages), p.guests[m].Storages...)
		q.networks = union(q.networks, p.guests[m].Networks)
	}
	if g.rules != nil {
		p.applyRules(&q)
	} else {
		clear(p.scratch.why)
		clear(p.scratch.penalty)
	}
	var out []int
	for _, n := range classes[0].nodes {
		if n != g.node && p.scratch.why[n].kind == notRefused && p.scratch.penalty[n] <= p.scratch.penalty[g.node] &&
			p.checkCapacity(&q, n).kind == notRefused {
			out = append(out, n)
		}
	}
	return out
}
