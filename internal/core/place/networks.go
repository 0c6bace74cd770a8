package place

import "slices"

// NetworkFault is why a guest network does not work on a node.
type NetworkFault struct {
	// Reason is a clause for the operator: "n2 has no bridge vmbr1".
	Reason string
	// Missing means that the bridge is known not to exist, so a start would fail. With any other fault the guest may
	// start, so a guest that is down is placed there if no other node is eligible.
	Missing bool
}

// networkRefusal returns the first fault that keeps the guest of q from node n. q.lastResort marks the second pass,
// made when no node was eligible in the first.
func (p *Planner) networkRefusal(q *query, n int) refusal {
	for _, name := range q.networks {
		f, faulty := p.nodes[n].NetworkFaults[name]
		if faulty && (f.Missing || !q.lastResort && !p.hasFaultAlready(q, name)) {
			return refusal{kind: noNetwork, text: f.Reason}
		}
	}
	return refusal{}
}

// hasFaultAlready reports whether, for a planned move, that network also has a fault on the guest's current node. A
// fault of all nodes would otherwise block every drain.
func (p *Planner) hasFaultAlready(q *query, network string) bool {
	if !q.planned || q.node < 0 {
		return false
	}
	_, faulty := p.nodes[q.node].NetworkFaults[network]
	return faulty
}

// anyNetworkFault reports whether a node that is online has a fault of one of the networks.
func (p *Planner) anyNetworkFault(networks []string) bool {
	return slices.ContainsFunc(p.online, func(n int) bool {
		return slices.ContainsFunc(networks, func(name string) bool {
			_, faulty := p.nodes[n].NetworkFaults[name]
			return faulty
		})
	})
}

// union returns names and those of more that it lacks. It does not modify names.
func union(names, more []string) []string {
	for _, name := range more {
		if !slices.Contains(names, name) {
			names = append(slices.Clip(names), name)
		}
	}
	return names
}
