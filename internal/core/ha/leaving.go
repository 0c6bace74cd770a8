package ha

import (
	"fmt"
	"maps"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
)

// DrainTarget returns the best target for a planned move of a guest, including its local disks if it has any. If there
// is none, it returns "" and the reason. refused maps nodes that have declined the guest to their reasons.
func (p Assessment) DrainTarget(id model.VMID, refused map[string]string) (node, why string) {
	g := p.guest(id)
	if g.VMID == 0 {
		return "", "no such guest"
	}
	if g.movable() {
		if node, why = p.chooseTarget(g, p.d.moveNeeds(&g), refused); node != "" || g.Local == "" {
			return node, why
		}
	}
	shared := append([]string{}, p.d.shared(g.Storages)...) // the target checks the local storages
	return p.chooseTarget(g, shared, refused)
}

// chooseTarget chooses among the nodes that have the given storages; nil means the guest's own.
func (p Assessment) chooseTarget(g Guest, storages []string, refused map[string]string) (node, why string) {
	pl := p.d.placement()
	r := pl.request(g, place.Request{Planned: true})
	if storages != nil {
		r.Storages = storages
	}
	var verdicts []place.Verdict
	// A node whose probes have not confirmed access to the guest's storages is the last resort: the migration checks
	// them itself.
	for _, avoid := range []map[string]string{pl.avoidFor(g), pl.avoid} {
		r.Exclude = maps.Clone(avoid)
		maps.Copy(r.Exclude, refused)
		r.Exclude[g.Node] = "the guest is leaving that node"
		if node, verdicts = pl.planner.Choose(r); node != "" {
			return node, ""
		}
	}
	var reasons []string
	for _, v := range verdicts {
		if v.Node != g.Node {
			reasons = append(reasons, v.Reason)
		}
	}
	return "", strings.Join(reasons, "; ")
}

// WhyNotMovable returns why HA would not move a guest off its running node, or "" if it would.
func (p Assessment) WhyNotMovable(id model.VMID) string {
	g, st := p.guest(id), p.d.view.Statuses[id]
	switch {
	case g.VMID == 0:
		return "no such guest"
	case st.moving() && st.Node == g.Node:
		return ""
	case st.State == StatusError:
		return "the HA resource is in the error state: " + st.Reason
	case !g.movable():
		return g.WhyTied()
	case relocationsExhausted(&g, st):
		return fmt.Sprintf("%d relocations failed; retry with `sauh ha relocate %s --to %s` (%s)",
			st.MoveFailures, g.SID(), g.ReplicaNodes[0], st.Reason)
	}
	_, why := p.chooseTarget(g, p.d.moveNeeds(&g), nil)
	return why
}

// NoLive returns why HA would restart a VM on another node instead of migrating it live, or "".
func (p Assessment) NoLive(id model.VMID) string {
	if g := p.guest(id); g.Kind != KindContainer && p.d.isHA(id) && p.WhyNotMovable(id) == "" {
		return g.NoLive
	}
	return ""
}

// Restarts reports whether a command would stop a running guest, and start it on the target.
func (p Assessment) Restarts(id model.VMID, kind CommandKind) bool {
	g := p.guest(id)
	return p.d.view.Statuses[id].State == StatusStarted && (kind == CommandRelocate || !g.canLiveMigrate())
}

// DelaysShutdown reports whether a node's shutdown would wait indefinitely for a guest that HA cannot move.
func (p Assessment) DelaysShutdown(id model.VMID) bool {
	v := p.d.view
	return v.Policy.Shutdown == ShutdownMigrate && p.guest(id).Local == "" && v.Resources[id] == pveconf.HAStarted &&
		v.Statuses[id].State != StatusError && (p.WhyNotMovable(id) != "" || p.Progress(id, "").Stuck != "")
}

// Progress describes a guest that HA is moving off its node.
type Progress struct {
	// MoveFailures counts its consecutive failed moves. Stuck is the reason, once every target has declined the guest
	// or several moves have failed.
	MoveFailures int
	Stuck        string
	// Down says where and why the guest is not running although it should be. Final means that HA will not retry.
	Down  string
	Final bool
}

// Progress derives a guest's progress from its status. Down assumes that the guest has no process on the node from.
func (p Assessment) Progress(id model.VMID, from string) Progress {
	g, st := p.guest(id), p.d.view.Statuses[id]
	if g.VMID == 0 || p.d.view.Resources[id] != pveconf.HAStarted {
		return Progress{}
	}
	out := Progress{MoveFailures: st.MoveFailures}
	switch {
	case st.moving():
	case len(st.Refused) > 0 && p.d.nextTarget(g, st.Refused) == "":
		out.Stuck = st.Refused.String()
	case len(st.Refused) == 0 && st.MoveFailures >= maxReplicaMoveFailures:
		out.Stuck = st.Reason
	}
	switch {
	case p.Disarmed(id) && st.State != StatusError: // the status is not maintained
	case st.Node != g.Node:
		out.Down = "it has not started on " + g.Node
	case st.State != StatusStarted:
		out.Down = fmt.Sprintf("its HA state on %s is %s", g.Node, st.State)
		if st.Reason != "" {
			out.Down += ": " + st.Reason
		}
		out.Final = st.State == StatusError
	case g.Node == from:
		out.Down = "it has stopped on " + from
	case !p.d.nodes[g.Node].online(p.d.p):
		out.Down = g.Node + " is not online"
	}
	return out
}

// Departing lists the guests that HA is moving away from a node. A relocated guest has no process meanwhile.
func (p Assessment) Departing(node string) (ids []model.VMID) {
	for _, g := range p.d.view.Guests {
		if st := p.d.view.Statuses[g.VMID]; g.Node == node && st.Node == node && st.moving() && p.d.isHA(g.VMID) {
			ids = append(ids, g.VMID)
		}
	}
	return ids
}
