package verdict

import (
	"iter"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/ha"
)

// toleranceBudget bounds the work on failures of several nodes, in guests times forecasts: about a tenth of a second.
const toleranceBudget = 100_000

// Tolerance counts the online nodes that may fail at once: the others must keep quorum and recover all guests that run.
func (s *Service) Tolerance(view ha.View) *api.HATolerance {
	out := &api.HATolerance{Exact: true, Wanted: view.Policy.Tolerate, Warn: view.Policy.WarnOnly}
	var online []string
	for _, m := range view.Members {
		if s.online(m.Name) {
			online = append(online, m.Name)
		}
	}
	slices.Sort(online)
	spare, budget := max(s.SpareVotes(), 0), toleranceBudget
	for k := 1; k < len(online) && out.Lost == nil && out.Exact && k <= spare+1; k++ {
		for nodes := range combinations(online, k) {
			if budget -= len(view.Guests) + len(online); budget < 0 && k > 1 {
				out.Exact = false
				break
			}
			if out.Lost = s.unrecovered(view, nodes); out.Lost != nil {
				out.Failed = nodes
				break
			}
		}
		if out.Lost == nil && out.Exact {
			out.Nodes = min(k, spare)
		}
	}
	out.Exact = out.Exact || out.Nodes == spare
	out.Quorum = out.Nodes == spare && len(state.Roster{Cache: s.Cache}.Nodes()) > 1
	return out
}

// unrecovered lists the guests that a failure of nodes would take down, or none if a loss of quorum is the only cause.
func (s *Service) unrecovered(view ha.View, nodes []string) (lost []api.HAPlacement) {
	if len(view.Resources) == 0 {
		return nil
	}
	var others []api.HAPlacement
	for _, f := range s.Forecast(view, nodes...) {
		switch g := f.Guest; {
		case !f.Wanted || view.Statuses[g.VMID].State == ha.StatusError:
		case f.To == "":
			lost = append(lost, Placement(f))
		default:
			others = append(others, api.HAPlacement{
				SID: g.SID(), From: g.Node, Reason: noQuorumReason(nodes...), Wanted: true,
			})
		}
	}
	if lost != nil && s.SpareVotes(nodes...) < 0 {
		return append(lost, others...)
	}
	return lost
}

// Placement converts a forecast to its API form.
func Placement(f ha.Forecast) api.HAPlacement {
	p := api.HAPlacement{SID: f.Guest.SID(), From: f.Guest.Node, To: f.To, Reason: f.Reason, Wanted: f.Wanted}
	if f.Replica != nil {
		p.Replica, p.LossSeconds = true, f.Replica.Failover.Lost
	}
	return p
}

// combinations yields each choice of k names, in order.
func combinations(names []string, k int) iter.Seq[[]string] {
	return func(yield func([]string) bool) {
		if k == 0 {
			yield(nil)
			return
		}
		for i, first := range names {
			for rest := range combinations(names[i+1:], k-1) {
				if !yield(append([]string{first}, rest...)) {
					return
				}
			}
		}
	}
}
