package state

import (
	"slices"
	"sort"
	"strings"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/cpu"
	"sauh.dev/sauh/internal/core/model"
)

// Roster reads the cluster's members from the store cache.
type Roster struct{ Cache *storecache.Cache }

// Nodes lists the members by node ID. Unreadable records are logged and omitted.
func (r Roster) Nodes() []model.Node {
	records, _ := storecache.List[model.Node](r.Cache.Snapshot(), model.NodePrefix)
	out := make([]model.Node, 0, len(records))
	for _, rec := range records {
		out = append(out, rec.Value)
	}
	sort.Slice(out, func(i, j int) bool { return out[i].ID < out[j].ID })
	return out
}

// Hosts lists the members that can run guests, which are all except the witnesses (nodes that only vote).
func (r Roster) Hosts() []model.Node {
	return slices.DeleteFunc(r.Nodes(), func(n model.Node) bool { return n.Witness })
}

// Host is Node for a member that is to get a guest or its data. It refuses a witness with model.ErrInvalid.
func (r Roster) Host(name string) (model.Node, error) {
	n, err := r.Node(name)
	if err == nil && n.Witness {
		return model.Node{}, WitnessError(name)
	}
	return n, err
}

// IsWitness reports whether the node is a member that only votes.
func (r Roster) IsWitness(name string) bool {
	// The store cache logs an unreadable record.
	rec, _ := storecache.Get[model.Node](r.Cache.Snapshot(), model.NodePrefix+name)
	return rec.Value.Witness
}

// WitnessError refuses to put a guest or its data on a witness.
func WitnessError(node string) error {
	return model.Errorf(model.ErrInvalid, "%s is a witness, which has neither guests nor storages; use another node",
		node)
}

// CommonCPU returns the CPU features that guests under accel can use on every node to which they can migrate.
func (r Roster) CommonCPU(accel string) []string {
	var offers []cpu.Node
	for _, n := range r.Hosts() {
		offers = append(offers, cpu.Node{Accel: n.Accel, Features: strings.Fields(n.CPUFeatures)})
	}
	return cpu.Baseline(accel, offers)
}

// Node returns a member of the cluster, or model.ErrNotFound.
func (r Roster) Node(name string) (model.Node, error) {
	rec, err := storecache.Get[model.Node](r.Cache.Snapshot(), model.NodePrefix+name)
	if err != nil {
		return model.Node{}, err
	}
	if rec.Revision == 0 {
		var names []string
		for _, n := range r.Nodes() {
			names = append(names, n.Name)
		}
		return model.Node{}, model.Errorf(model.ErrNotFound, "node '%s' does not exist (cluster nodes: %s)",
			name, strings.Join(names, ", "))
	}
	return rec.Value, nil
}
