package ha

import (
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
)

// Assessment answers users' questions about a view: how the manager rates each node, and where it would place a guest.
// It has no effects. See [Assess].
type Assessment struct{ d *decision }

// Assess returns the assessment of v, a fresh view from the node self.
func Assess(self string, p Params, v View) Assessment {
	s := New(self, p)
	s.view, s.ready = v, true
	d := &decision{State: &s, out: outbox{actionTracker: s.tracker}}
	d.assessNodes()
	return Assessment{d}
}

// NodeAssessment is the manager's conclusions about a member. Each reason is "" if it does not apply.
type NodeAssessment struct {
	State place.NodeState
	// Excluded is why the node accepts no guests even if it is online. Leaving is why its guests must move away, and
	// Frozen why they are not recovered but wait for its return.
	Excluded, Leaving, Frozen string
	// Shutdown is the kind of graceful shutdown in progress. Disarm is the current setting for the node or the whole
	// cluster.
	Shutdown ShutdownKind
	Disarm   Disarm
	// Quarantined means that the node was unresponsive too often recently, and is a target only if there is no other.
	Quarantined bool
}

// Node returns the assessment of a member, or the zero value for an unknown name.
func (p Assessment) Node(name string) NodeAssessment {
	n := p.d.nodes[name]
	if n == nil {
		return NodeAssessment{}
	}
	return NodeAssessment{
		p.d.state(n), n.ineligibleReason, n.drainReason, n.frozen, n.shutdown, n.disarm, n.quarantined,
	}
}

// Cluster returns the input for planning node failures. A node that accepts no guests counts as in maintenance, and the
// guests of a disarmed node are not recovered.
func (p Assessment) Cluster() place.Cluster {
	c := p.d.cluster()
	for i := range c.Nodes {
		if n := &c.Nodes[i]; n.State == place.Online && p.d.nodes[n.Name].ineligibleReason != "" {
			n.State = place.Maintenance
		}
	}
	for i := range c.Guests {
		g, v := &c.Guests[i], &p.d.view.Guests[i] // the two lists have the same order
		if n := p.d.nodes[g.Node]; n != nil && n.disarm != Armed {
			g.HA = false
		}
		g.HA = g.HA && (!v.needsLocal() || len(v.usableReplicas()) > 0)
	}
	return c
}

func (p Assessment) guest(id model.VMID) Guest {
	for i := range p.d.view.Guests {
		if p.d.view.Guests[i].VMID == id {
			return p.d.view.Guests[i]
		}
	}
	return Guest{}
}

// IsContainer reports whether a guest is a container, which moves only by a restart.
func (p Assessment) IsContainer(id model.VMID) bool { return p.guest(id).Kind == KindContainer }

// Disarmed reports whether HA is disarmed for a guest's node or for the whole cluster.
func (p Assessment) Disarmed(id model.VMID) bool {
	n := p.d.nodes[p.guest(id).Node]
	return n != nil && n.disarm != Armed
}

// Frozen returns why HA leaves a guest and its commands untouched until its node returns, or "".
func (p Assessment) Frozen(id model.VMID) string { return p.Node(p.guest(id).Node).Frozen }

// Refusal returns why the manager would refuse a command now, or "", and the guests that a rule would move along.
func (p Assessment) Refusal(id model.VMID, c Command) (refusal string, with []string) {
	g := p.guest(id)
	n := p.d.nodes[g.Node]
	switch {
	case !p.d.isHA(id):
		return "the guest is not an HA resource", nil
	case n == nil:
		return g.Node + " is not a cluster member", nil
	case n.disarm != Armed:
		return "HA is disarmed", nil
	case p.d.view.Statuses[id].State == StatusError:
		return "the HA resource is in the error state; disable it first", nil
	}
	return p.d.refusal(&g, CommandRecord{Command: c})
}

// Block is a resource and a rule that keep a guest off a node.
type Block struct {
	SID string
	// ByNodes marks a node affinity rule of the guest itself. Otherwise it is a resource affinity rule between the
	// guest and SID.
	ByNodes bool
	Rule    string
}

// Blocks returns the rules that keep a guest off target.
func (p Assessment) Blocks(id model.VMID, target string) []Block {
	g := p.guest(id)
	of := p.d.view.Rules.Of(g.SID())
	if of == nil {
		return nil
	}
	var out []Block
	if a := of.Affinity; a != nil && a.Strict {
		if _, ok := a.Priority[target]; !ok {
			out = append(out, Block{SID: g.SID(), ByNodes: true, Rule: a.Rule})
		}
	}
	there := make(map[string]bool)
	for _, o := range p.d.placement().cluster.Guests {
		there[o.Name()] = !o.Idle && (o.Node == target || o.Target == target)
	}
	for _, a := range of.Apart {
		if there[a.SID] {
			out = append(out, Block{SID: a.SID, Rule: a.Rule})
		}
	}
	return out
}
