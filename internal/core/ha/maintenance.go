package ha

import (
	"cmp"
	"slices"

	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Departure is what maintenance mode and a drain would do with one guest.
type Departure struct {
	SID, From string
	// To is "" if the guest would stay; Reason then says why.
	To, Reason string
	// Managed guests are moved by HA, the others only by a drain.
	Managed bool
	// Restart is set if the guest would be stopped, and started on To.
	Restart bool
}

// PlanMaintenance predicts where the running guests of nodes would go if those entered maintenance mode now. HA
// resources are placed first, and each placement takes the earlier ones into account. Like [Assess], it has no effects.
func PlanMaintenance(self string, params Params, v View, nodes []string) []Departure {
	v.Members = slices.Clone(v.Members)
	for i := range v.Members {
		if m := &v.Members[i]; slices.Contains(nodes, m.Name) {
			m.Request.Maintenance = true
		}
	}
	p := Assess(self, params, v)
	planner := p.d.placement().planner
	moves := map[string]place.Move{}
	for _, m := range planner.Evaluate() {
		moves[m.SID] = m
	}
	var managed, others []Departure
	for i := range v.Guests {
		switch g := &v.Guests[i]; {
		case !slices.Contains(nodes, g.Node):
		case v.Resources[g.VMID] == pveconf.HAStarted:
			managed = append(managed, p.departure(g, moves[g.SID()]))
		case !p.d.isHA(g.VMID) && !g.Idle:
			d := Departure{SID: g.SID(), From: g.Node}
			if d.To, d.Reason = p.DrainTarget(g.VMID, nil); d.To != "" {
				planner.Move(d.SID, d.To)
				d.Restart = g.Kind == KindContainer
			}
			others = append(others, d)
		}
	}
	return append(managed, others...)
}

// departure predicts what the manager would do with the planner's move of an HA resource.
func (p Assessment) departure(g *Guest, m place.Move) Departure {
	d := Departure{SID: g.SID(), From: g.Node, Managed: true}
	st := p.d.view.Statuses[g.VMID]
	switch {
	case p.Disarmed(g.VMID):
		d.Reason = "HA is disarmed"
	case st.State == StatusError:
		d.Reason = "the HA resource is in the error state"
	case st.moving() && st.Node == g.Node:
		d.To, d.Reason, d.Restart = st.Target, st.Reason, st.State == StatusRelocate
	case g.locked():
		d.Reason = "the guest configuration is locked (" + g.Lock + ")"
	case m.To == "" || !g.movesTo(m.To) || relocationsExhausted(g, st):
		d.Reason = cmp.Or(p.WhyNotMovable(g.VMID), g.Node+" is not online")
	default:
		d.To, d.Reason, d.Restart = m.To, m.Reason, p.d.moveState(g, st) == StatusRelocate
	}
	return d
}

// onlyInMaintenance reports whether maintenance mode is the only reason why a node accepts no guests, so that
// returnToMaintenanceNode may return a guest to it.
func (n *node) onlyInMaintenance() bool {
	return n != nil && n.Request.Maintenance && n.shutdown == "" && n.disarm == Armed
}

// returnToMaintenanceNode returns a guest to the node that it left for maintenance (Status.Home), if it has failed to
// start everywhere else. This manager then leaves it there for the rest of that maintenance, because each further
// attempt would be an outage.
func (d *decision) returnToMaintenanceNode(g *Guest, next Status) bool {
	home := d.nodes[next.Home]
	if !home.onlyInMaintenance() || !home.online(d.p) || len(home.lostStorages(g)) > 0 ||
		slices.Contains(next.Tried, home.Name) ||
		g.needsLocal() || g.Lock != "" {
		return false
	}
	next.State, next.Target = StatusRelocate, home.Name
	next.Reason = "returning to " + home.Name + " despite maintenance mode, because it failed to start on " + g.Node +
		": " + next.Reason
	d.setStatus(*g, next, 0)
	d.returnedToMaintenanceNode[g.VMID] = home.Name
	return true
}
