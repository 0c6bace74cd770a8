package ha

import (
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
)

// StartChecks is the record ha/startable/NODE: the results of that node's dry-run starts of other nodes' HA guests.
type StartChecks struct {
	// BootID is the boot that wrote the record. A record from an earlier boot is ignored.
	BootID string `json:"boot_id"`
	// Request is the revision of the last ha/check that the node has answered.
	Request int64 `json:"request,omitempty"`
	// Guests are those that would not start, or would start with something missing.
	Guests map[model.VMID]StartCheck `json:"guests,omitempty"`
}

// StartCheck is the result for one guest.
type StartCheck struct {
	// Error says why the guest would not start.
	Error string `json:"error,omitempty"`
	// Uncertain means that the cause may be transient.
	Uncertain bool `json:"uncertain,omitempty"`
	// Omitted describes the devices or settings that the guest would start without.
	Omitted []string `json:"without,omitempty"`
}

// Forecast is what would happen to a guest if its node failed now.
type Forecast struct {
	Guest *Guest
	// Wanted is set for an HA resource that is requested to run.
	Wanted bool
	// To is the node that would start it, or "" if it would stay down. Reason explains either.
	To, Reason string
	// Replica is the replica that it would start from, or nil on shared storage.
	Replica *Replica
	// Nodes are the placement's verdicts on each node, or nil if the recovery was ruled out before placement.
	Nodes []place.Verdict
}

// ForecastFailure returns what the manager would do with each guest of the given nodes if they all failed now. It marks
// them as fenced in v, a fresh view from the node self, and runs the manager's own recovery planning. The remaining
// nodes are assumed to have quorum.
func ForecastFailure(self string, params Params, v View, nodes []string) []Forecast {
	actual := v.Members
	v.Members = slices.Clone(actual)
	for i := range v.Members {
		m := &v.Members[i]
		if m.Name == self {
			m.SinceRenewal, m.SinceContact, m.TakeoverAllowed = 0, 0, false
		}
		// a node that has shut down keeps its shutdown policy
		if slices.Contains(nodes, m.Name) && !m.Live.CleanShutdown {
			m.Live.Fenced, m.Live.Covers, m.Mode = true, "", NodeMode{}
		}
	}
	d := Assess("", params, v).d // any of the remaining nodes may be the manager
	for _, m := range actual {
		n := d.nodes[m.Name]
		n.assumedFenced = n.Live.Fenced && !m.Live.Fenced
		if slices.Contains(nodes, m.Name) && n.Live.CleanShutdown && n.frozen == "" && n.disarm == Armed {
			n.Live.Fenced, n.takeover = true, true
		}
	}
	plan := d.plan()
	planned := map[model.VMID]recoveryChoice{}
	for _, pl := range slices.Concat(plan.readyToRecover, plan.unrecoverable) {
		planned[pl.guest.VMID] = pl
	}
	var out []Forecast
	for i := range v.Guests {
		if g := &v.Guests[i]; slices.Contains(nodes, g.Node) {
			out = append(out, d.forecast(g, planned[g.VMID]))
		}
	}
	return out
}

func (d *decision) forecast(g *Guest, pl recoveryChoice) Forecast {
	n, state, st := d.nodes[g.Node], d.view.Resources[g.VMID], d.view.Statuses[g.VMID]
	f := Forecast{Guest: g, Wanted: state == pveconf.HAStarted, Nodes: pl.verdicts}
	switch refusal, refused := g.Refusals[pl.to]; {
	case !d.isHA(g.VMID):
		f.Reason = "it is not an HA resource and stays on " + g.Node
	case !f.Wanted:
		f.Reason = "its requested state is not started (" + string(state) + ")"
	case st.State == StatusError:
		f.Reason = "it is in error state: " + st.Reason
	case refused: // the only target left has found that it could not start the guest
		f.Reason = refusal.Reason
	case pl.reason != "":
		f.To, f.Reason = pl.to, strings.TrimPrefix(pl.reason, cannotRecover(*g, ""))
	case n.disarm != Armed:
		f.Reason = "HA is disarmed on " + g.Node
	case n.frozen != "":
		f.Reason = n.frozen
	default:
		f.Reason = g.Node + " has never been online"
	}
	if i := slices.IndexFunc(g.usableReplicas(), func(c Replica) bool { return c.Node == f.To }); i >= 0 {
		f.Replica = &g.usableReplicas()[i]
	}
	return f
}
