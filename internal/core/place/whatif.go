package place

import (
	"fmt"
	"slices"
	"strings"
)

// Tolerance is how many node failures the cluster can tolerate.
type Tolerance struct {
	// Nodes is the largest n such that all HA guests can be recovered after any n online nodes fail.
	Nodes int
	// Exact is false if more failures were not evaluated, usually because there are too many combinations. Nodes is
	// then a lower bound.
	Exact bool
	// Failed is the first set of Nodes+1 nodes found whose failure leaves guests unplaced, and Unplaced lists those
	// guests. Both are empty unless Exact is set.
	Failed   []string
	Unplaced []Placement
}

// String returns a clause such as "the cluster can tolerate 1 node failure".
func (t Tolerance) String() string {
	least := ""
	if !t.Exact {
		least = "at least "
	}
	return "the cluster can tolerate " + least + failures(t.Nodes)
}

func failures(n int) string {
	if n == 1 {
		return "1 node failure"
	}
	return fmt.Sprintf("%d node failures", n)
}

// DefaultBudget is about a second of work at 256 nodes.
const DefaultBudget = 100_000

// tolerance simulates the failure of up to maxFailures online nodes with [Planner.Plan]. budget limits the work, in
// placements of one guest; 0 means [DefaultBudget].
func (p *Planner) tolerance(maxFailures, budget int) Tolerance {
	if budget <= 0 {
		budget = DefaultBudget
	}
	online := slices.Clone(p.online)
	guests := p.byNode()
	haGuests := 0
	for _, n := range online {
		haGuests += len(guests[n])
	}
	if haGuests == 0 {
		return Tolerance{Nodes: max(min(maxFailures, len(online)-1), 0), Exact: true}
	}
	for k := 1; k <= min(maxFailures, len(online)-1); k++ {
		sets := combinations(len(online), k, budget)
		if sets < 0 || sets*(1+k*haGuests/len(online)) > budget {
			return Tolerance{Nodes: k - 1}
		}
		p.work += sets * (1 + k*haGuests/len(online))
		if failed, missed := p.firstIntolerableFailure(online, guests, k); failed != nil {
			return Tolerance{Nodes: k - 1, Exact: true, Failed: failed, Unplaced: missed}
		}
	}
	if maxFailures <= len(online)-1 {
		return Tolerance{Nodes: maxFailures}
	}
	t := Tolerance{Nodes: max(len(online)-1, 0), Exact: true}
	for _, n := range online {
		t.Failed = append(t.Failed, p.nodes[n].Name)
	}
	return t
}

// byNode returns the HA guests of each node.
func (p *Planner) byNode() map[int][]int {
	out := map[int][]int{}
	for i := range p.guests {
		if g := &p.guests[i]; g.HA && g.node >= 0 {
			out[g.node] = append(out[g.node], i)
		}
	}
	return out
}

// combinations returns the binomial coefficient, or -1 if it exceeds limit.
func combinations(n, k, limit int) int {
	out := 1
	for i := 1; i <= k; i++ {
		out = out * (n - k + i) / i
		if out > limit {
			return -1
		}
	}
	return out
}

// firstIntolerableFailure tries all sets of k nodes, and returns the first whose failure leaves guests unplaced.
func (p *Planner) firstIntolerableFailure(
	online []int, guests map[int][]int, k int,
) (failed []string, missed []Placement) {
	at := make([]int, k)
	for i := range at {
		at[i] = i
	}
	for {
		lost := make([]int, k)
		for i, a := range at {
			lost[i] = online[a]
		}
		if missed := p.unrecoverable(lost, guests); len(missed) > 0 {
			for _, n := range lost {
				failed = append(failed, p.nodes[n].Name)
			}
			return failed, missed
		}
		i := k - 1
		for i >= 0 && at[i] == len(online)-k+i {
			i--
		}
		if i < 0 {
			return nil, nil
		}
		at[i]++
		for j := i + 1; j < k; j++ {
			at[j] = at[j-1] + 1
		}
	}
}

// unrecoverable returns the guests that could not be recovered if the nodes in lost failed. It leaves the planner
// unchanged.
func (p *Planner) unrecoverable(lost []int, guests map[int][]int) []Placement {
	t := p.trial()
	defer func() {
		t.undo()
		t.end()
		p.statesChanged()
	}()
	var missed []Placement
	for _, pl := range p.planFailure(lost, guests) {
		if pl.Node == "" {
			missed = append(missed, pl)
		}
	}
	return missed
}

// planFailure marks the nodes in lost as failed, and places their guests.
func (p *Planner) planFailure(lost []int, guests map[int][]int) []Placement {
	var requests []Request
	for _, n := range lost {
		p.nodes[n].State = Lost
		for _, i := range guests[n] {
			r := p.guests[i].Request(Best)
			if p.guests[i].Idle {
				r.MemoryMiB = 0 // it is recovered so that it can be started, and uses nothing until then
			}
			requests = append(requests, r)
		}
	}
	p.statesChanged()
	return p.Plan(requests)
}

// Admit places r as an HA guest on node, or on the result of Choose if node is "", provided that the cluster can then
// still tolerate wanted node failures. Otherwise it changes nothing and returns the reason. If the check would exceed
// [DefaultBudget], the guest is admitted. See Work.
func (p *Planner) Admit(r Request, node string, wanted int) (why string) {
	best, verdicts := p.Choose(r)
	if best == "" {
		return fmt.Sprintf("%s cannot be placed: %s", r.Name(), Explain(verdicts))
	}
	if node == "" {
		node = best
	}
	t := p.trial()
	defer t.end()
	p.Place(r, node)
	p.guests[p.bySID[r.Name()]].HA = true
	if wanted <= 0 {
		return ""
	}
	tol := p.tolerance(wanted, 0)
	if tol.Nodes >= wanted || !tol.Exact {
		return ""
	}
	t.undo()
	return tol.refusalMessage(r, node, wanted)
}

// Work returns the number of single placements that Admit has tried so far. With 256 nodes, 100,000 take about a
// second.
func (p *Planner) Work() int { return p.work }

// refusalMessage explains why r is not admitted on node.
func (t Tolerance) refusalMessage(r Request, node string, wanted int) string {
	begin := fmt.Sprintf("with %s on %s, the cluster could tolerate %s, but failures-to-tolerate is %d: without %s, ",
		r.Name(), node, failures(t.Nodes), wanted, strings.Join(t.Failed, " and "))
	if len(t.Unplaced) == 0 {
		return begin + "no node would be left; lower failures-to-tolerate"
	}
	var names []string
	for _, pl := range t.Unplaced {
		names = append(names, pl.Request.Name())
	}
	return fmt.Sprintf("%s%s could not be recovered (%s); stop a guest, add memory or lower failures-to-tolerate",
		begin, strings.Join(names, ", "), Explain(t.Unplaced[0].Verdicts))
}
