package ha

import (
	"cmp"
	"maps"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/rules"
)

// AwaitsManager reports whether a stopped guest needs the manager's permission to start, because of constraints that
// only the manager evaluates. The agent sets LocalView.AwaitManager to the result.
func AwaitsManager(p Policy, r *rules.Set) bool {
	return r != nil || p.Tolerate > 0 || p.RebalanceOnStart
}

// placement is the placement state of one evaluation.
type placement struct {
	d        *decision
	cluster  place.Cluster
	planner  *place.Planner
	guests   map[string]*Guest // by sid
	excluded map[string]string // nodes that accept no guests, with the reason
	avoid    map[string]string // the same, plus the quarantined nodes
}

func (d *decision) placement() *placement {
	if d.place == nil {
		d.place = &placement{d: d, cluster: d.cluster(), guests: make(map[string]*Guest, len(d.view.Guests))}
		d.place.planner = place.NewPlanner(d.place.cluster)
		for i := range d.view.Guests {
			g := &d.view.Guests[i]
			d.place.guests[g.SID()] = g
		}
		d.place.exclude()
		d.place.planner.Unready = func(sid, name string) bool {
			n, g := d.nodes[name], d.place.guests[sid]
			return n.ineligibleReason != "" || n.whyStorageUnverified(g) != "" ||
				d.whyPartnerStorageUnverified(n, g) != ""
		}
	}
	return d.place
}

// exclude fills excluded and avoid.
func (p *placement) exclude() {
	p.excluded, p.avoid = make(map[string]string), make(map[string]string)
	for name, n := range p.d.nodes {
		switch {
		case n.ineligibleReason != "":
			p.excluded[name], p.avoid[name] = n.ineligibleReason, n.ineligibleReason
		case n.quarantined:
			p.avoid[name] = "it is quarantined after being unresponsive too often"
		}
	}
}

// choose finds a node for g with the preferences in how, and reserves capacity there so that later choices see it.
func (p *placement) choose(g Guest, how place.Request) (string, []place.Verdict) {
	to, verdicts := p.find(g, how)
	if to != "" {
		p.planner.Place(p.request(g, how), to)
	}
	return to, verdicts
}

// find is like choose, but reserves nothing.
func (p *placement) find(g Guest, how place.Request) (string, []place.Verdict) {
	r := p.request(g, how)
	r.Exclude = p.avoidFor(g)
	to, verdicts := p.planner.Choose(r)
	if to == "" && len(r.Exclude) > len(p.excluded) {
		r.Exclude = p.excluded
		to, verdicts = p.planner.Choose(r)
	}
	return to, verdicts
}

// avoidFor returns avoid, plus the nodes whose probes have not confirmed access to the guest's storages.
func (p *placement) avoidFor(g Guest) map[string]string {
	out := p.avoid
	for name, n := range p.d.nodes {
		why := n.whyStorageUnverified(&g)
		if _, known := p.avoid[name]; why == "" || known || name == g.Node {
			continue
		}
		if len(out) == len(p.avoid) {
			out = maps.Clone(p.avoid)
		}
		out[name] = why
	}
	return out
}

func (p *placement) request(g Guest, how place.Request) place.Request {
	how.VMID, how.SID, how.MemoryMiB, how.CPUs, how.Storages = g.VMID, g.SID(), g.MemoryMiB, float64(g.CPUs),
		p.d.needs(&g)
	how.Networks, how.Refusals = g.Networks, g.Refusals
	how.Node, how.NoFailback, how.Home = g.Node, p.d.view.Config[g.VMID].NoFailback, p.d.view.Statuses[g.VMID].Home
	return how
}

// cluster converts the view into the input of package place.
func (d *decision) cluster() place.Cluster {
	pol := d.view.Policy
	c := place.Cluster{Memory: cmp.Or(pol.Memory, place.DefaultMemory()), Mode: pol.PlacementMode, Rules: d.view.Rules}
	c.Nodes = make([]place.Node, 0, len(d.names))
	for _, name := range d.names {
		c.Nodes = append(c.Nodes, d.placeNode(d.nodes[name]))
	}
	c.Guests = make([]place.Guest, 0, len(d.view.Guests))
	for i := range d.view.Guests {
		c.Guests = append(c.Guests, d.placeGuest(&d.view.Guests[i]))
	}
	return c
}

func (d *decision) placeNode(n *node) place.Node {
	storages := n.Storages
	// A lost storage that is responding again counts as present. Ceph stalls on all nodes when one fails, and the
	// guests of that node must still be recovered.
	if len(n.Health.Lost) > 0 {
		storages = without(storages, n.failingStorages())
	}
	if replicaStorages := d.replicaStorages()[n.Name]; replicaStorages != nil {
		storages = slices.Concat(storages, replicaStorages)
	}
	return place.Node{
		Name: n.Name, State: d.state(n), MemoryMiB: n.MemoryMiB, CPUs: n.CPUs, Storages: storages, Rack: n.Rack,
		Site:     n.Site,
		Measured: n.Load != Load{}, UsedCPUs: n.Load.CPU, UsedMiB: n.Load.MemoryMiB, NetworkFaults: n.NetworkFaults,
	}
}

func (d *decision) placeGuest(g *Guest) place.Guest {
	conf, st := d.view.Config[g.VMID], d.view.Statuses[g.VMID]
	state, ha := d.view.Resources[g.VMID]
	pg := place.Guest{
		VMID: g.VMID, SID: g.SID(), Node: g.Node, MemoryMiB: g.MemoryMiB, CPUs: float64(g.CPUs), Idle: g.Idle,
		UsedCPUs: g.Load.CPU, UsedMiB: g.Load.MemoryMiB, Storages: d.needs(g), MoveStorages: d.moveNeeds(g),
		NoFailback: conf.NoFailback, Home: st.Home, Networks: g.Networks, Refusals: g.Refusals,
		// moving a container would restart it
		NoRebalance: conf.NoRebalance || g.Lock != "" || g.Local != "" || g.Kind == KindContainer,
	}
	if to, ok := d.recoveringTo(*g); ok {
		pg.Node = to
	}
	if to := d.target(*g, st); to != "" && to != g.Node {
		pg.Target = to
	}
	if ha && state != pveconf.HAIgnored {
		// it reserves no capacity until it is admitted
		waits := d.admitsSequentially() && needsPermit(st, g.Node) && st.State != StatusIgnored
		pg.HA = state == pveconf.HAStarted && st.State != StatusError && !waits
		pg.Idle = !pg.HA && st.State != StatusStarted && st.Revision != 0 || waits
		pg.Starting = st.State == StatusStarting || g.Unmeasured && st.State == StatusStarted && st.Node == g.Node
	}
	return pg
}

// admitsSequentially reports whether guests that wait to start count as no load, and are placed one at a time, each
// taking the earlier ones into account.
func (d *decision) admitsSequentially() bool {
	return d.view.Policy.Tolerate > 0 || d.view.Policy.RebalanceOnStart
}

// target returns the node to which g is moving according to its migration record, status or pending status, or "".
func (d *decision) target(g Guest, st StatusRecord) string {
	if a, ok := d.tracker.pending(SetStatus{VMID: g.VMID, Kind: g.Kind}.Key()).(SetStatus); ok &&
		a.IfRevision >= st.Revision {
		st.Status = a.Status
	}
	if in, ok := d.view.Intents[g.VMID]; ok {
		return in.Target
	}
	if st.moving() && st.Node == g.Node {
		return st.Target
	}
	return ""
}

// failoverStorage names the pseudo-storage that represents a guest's replicas in placement. Only nodes with usable
// replicas have it. The name completes messages such as "n3 has no storage with replicas of vm:100".
func failoverStorage(g *Guest) string { return "with replicas of " + g.SID() }

// needs returns the storages that a node must have to recover the guest.
func (d *decision) needs(g *Guest) []string {
	if len(g.usableReplicas()) == 0 {
		return g.Storages
	}
	return append(slices.Clone(g.Replicas.Shared), failoverStorage(g))
}

// replicaStorages maps each node to its usable pseudo-storages; see failoverStorage and migrationStorage.
func (d *decision) replicaStorages() map[string][]string {
	if d.replicaCache == nil {
		d.replicaCache = map[string][]string{}
		for i := range d.view.Guests {
			g := &d.view.Guests[i]
			if len(g.ReplicaNodes) > 0 { // including its own node, so that its affinity partners can be placed there
				for _, node := range append([]string{g.Node}, g.ReplicaNodes...) {
					if n := d.nodes[node]; n != nil && len(n.lostStorages(g)) == 0 {
						d.replicaCache[node] = append(d.replicaCache[node], migrationStorage(g))
					}
				}
			}
			for _, c := range g.usableReplicas() {
				if n := d.nodes[c.Node]; n != nil && len(without(n.lostStorages(g), n.Health.Returning)) == 0 {
					d.replicaCache[c.Node] = append(d.replicaCache[c.Node], failoverStorage(g))
				}
			}
		}
	}
	return d.replicaCache
}

func without(all, lost []string) []string {
	var out []string
	for _, s := range all {
		if !slices.Contains(lost, s) {
			out = append(out, s)
		}
	}
	return out
}

// isHA reports whether the guest is an HA resource that is not ignored.
func (d *decision) isHA(id model.VMID) bool {
	s, ok := d.view.Resources[id]
	return ok && s != pveconf.HAIgnored
}
