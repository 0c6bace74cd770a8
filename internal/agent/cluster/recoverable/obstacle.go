package recoverable

import (
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/rules"
)

// cluster is the configuration that a recovery depends on, before or after a change.
type cluster struct {
	snap       storecache.Snapshot
	replicable func(pveconf.Replication, *pveconf.Guest) error
	nodes      []string
	managed    map[model.VMID]bool
	storages   []pveconf.Storage
	jobs       []pveconf.Replication
	rules      *rules.Set
	// If needsReplica is set, a replication job counts only if it has a replica on a node that has not failed.
	needsReplica bool
	// network, if set, simulates a network change. It receives the reason why a bridge does not work on a node, and
	// returns the new reason. "" means that the bridge works.
	network func(node, bridge, fault string) string
}

// read returns the configuration in a snapshot, with the file under key replaced by text.
func (k *Checker) read(s storecache.Snapshot, key string, text []byte) cluster {
	c := cluster{snap: s, replicable: k.Replicable, managed: map[model.VMID]bool{}}
	f := overlay{s, key, text}
	resources := state.WithoutStaleResources(s, f.parse(state.HAResourcesKey, pveconf.ParseHAResources))
	for _, r := range resources {
		if r.Unsupported == "" && r.State != pveconf.HAIgnored {
			c.managed[r.VMID] = true
		}
	}
	if len(c.managed) == 0 {
		return c
	}
	var topology []rules.Node
	for _, n := range (state.Roster{Cache: k.Cache}).Hosts() {
		topology = append(topology, rules.Node{Name: n.Name, Rack: n.Rack, Site: n.Site})
		if !n.Lost {
			c.nodes = append(c.nodes, n.Name)
		}
	}
	c.storages = f.parse(state.StorageCfgKey, pveconf.ParseStorages)
	c.jobs = f.parse(state.ReplicationCfgKey, pveconf.ParseReplications)
	all := f.parse(state.HARulesKey, pveconf.ParseHARules)
	if groups := f.parse(state.HAGroupsKey, pveconf.ParseHAGroups); len(groups) > 0 {
		all, _ = pveconf.GroupsToRules(groups, all, resources)
	}
	c.rules = rules.Compile(all, topology)
	return c
}

// overlay is a snapshot in which the content of one file is replaced.
type overlay struct {
	snap storecache.Snapshot
	key  string
	text []byte
}

// parse returns the last valid version of a file.
func (o overlay) parse[T any](key string, parse func([]byte) ([]T, error)) []T {
	if key == o.key {
		if all, err := parse(o.text); err == nil {
			return all
		}
	}
	r, _ := state.Effective(o.snap, key, parse) // a file that was never valid has no effect
	return r.Value
}

// obstacle is a reason why no other node could recover a guest. Its remedy applies to a change of the guest's own
// configuration.
type obstacle struct{ why, remedy string }

func (o *obstacle) refusal(g state.Guest, remedy string) error {
	ignore := "give up the protection with `sauh ha set " + g.SID() + " --state ignored`"
	if remedy != "" {
		ignore = remedy + ", or " + ignore
	}
	return refusedError{model.Errorf(model.ErrInvalid, "HA could no longer recover %s: %s; %s", g.SID(), o.why, ignore)}
}

// obstacle returns why no other node could recover a guest with this configuration, or nil if one could.
func (c cluster) obstacle(g state.Guest, conf *pveconf.Guest) *obstacle {
	nodes, o := c.candidates(g, conf)
	if len(nodes) > 0 {
		return nil
	}
	return &o
}

// exampleRecoveryNode names a node that could recover a guest, for messages.
func (c cluster) exampleRecoveryNode(g state.Guest) string {
	nodes, _ := c.candidates(g, g.Config)
	return "node " + strings.Join(nodes[:min(len(nodes), 1)], "")
}

// maxReasons is the number of nodes that a refusal explains.
const maxReasons = 3

// candidates returns the nodes that could recover a guest, or the obstacle if there are none.
func (c cluster) candidates(g state.Guest, conf *pveconf.Guest) (nodes []string, combined obstacle) {
	if why := conf.HostAccess(); why != "" {
		return nil, obstacle{why: why}
	}
	others, combined := c.nodesWithDisks(g, conf)
	var reasons []string
	for _, node := range others {
		if o := c.obstacleOn(node, g, conf); o == nil {
			nodes = append(nodes, node)
		} else if len(reasons) < maxReasons {
			reasons = append(reasons, o.why)
			combined = obstacle{strings.Join(reasons, ", and "), o.remedy}
		}
	}
	return nodes, combined
}

// nodesWithDisks returns the other nodes that have the guest's local disks as replicas, or the obstacle if there are
// none. A guest without local disks can use every other node.
func (c cluster) nodesWithDisks(g state.Guest, conf *pveconf.Guest) (nodes []string, o obstacle) {
	var replicatedDisks []pveconf.Disk
	var whyLocal, localStorage string
	for _, d := range slices.DeleteFunc(state.RequiredDisks(conf.Disks(), c.storages), state.IsCD) {
		_, why := state.VolumesOf([]pveconf.Disk{d}, c.storages)
		switch {
		case why == "":
			continue
		case d.Shared: // marked as present on every node, so it needs no replica
		case d.NoReplicate:
			return nil, obstacle{why + ", and has replicate=0", "omit that option or use a shared storage"}
		default:
			replicatedDisks = append(replicatedDisks, d)
		}
		whyLocal = why
		localStorage, _ = state.VolumeStorage(d.Volume)
	}
	others := slices.DeleteFunc(slices.Clone(c.nodes), func(node string) bool { return node == g.Node })
	if whyLocal == "" {
		return others, obstacle{why: "the cluster has no other node"}
	}
	o = obstacle{whyLocal, "use a shared storage"}
	if len(replicatedDisks) == 0 {
		return nil, o
	}
	o.why += ", and no job replicates it for HA"
	hasJob := slices.ContainsFunc(c.jobs, func(job pveconf.Replication) bool { return job.Guest == g.ID })
	if !hasJob && slices.ContainsFunc(others, func(node string) bool { return c.hasStorage(node, localStorage) }) {
		o.remedy += fmt.Sprintf(", replicate the guest first with `sauh replication add %s --move-to %s`",
			g.ID, localStorage)
	}
	for _, job := range c.jobs {
		if job.Guest != g.ID || !slices.Contains(others, job.Target) || !c.allowsFailover(job, g, replicatedDisks) {
			continue
		}
		if err := c.replicable(job, conf); err != nil {
			o = obstacle{why: fmt.Sprintf("job %s would fail: %v", job.ID, err)}
			continue
		}
		nodes = append(nodes, job.Target)
	}
	return nodes, o
}

// allowsFailover reports whether HA would automatically fail a guest over to the replicas of a job.
func (c cluster) allowsFailover(job pveconf.Replication, g state.Guest, replicatedDisks []pveconf.Disk) bool {
	if job.Disable || job.Remove != "" || !job.Synchronous && !job.AcceptsLoss() {
		return false
	}
	if !c.needsReplica {
		return true
	}
	// A record that cannot be decoded counts as a job that has never synced.
	last, _ := storecache.Get[model.ReplicationState](c.snap, model.ReplicationPrefix+job.ID)
	target, _ := storecache.Get[model.Live](c.snap, model.LivePrefix+job.Target)
	return !target.Value.Fenced && snapsync.Unusable(job, last.Value, g.Node, replicatedDisks) == ""
}

// obstacleOn returns why a node that has the guest's local disks could not recover it, or nil if it could.
func (c cluster) obstacleOn(node string, g state.Guest, conf *pveconf.Guest) *obstacle {
	if a := c.strictAffinity(g); a != nil {
		if _, listed := a.Priority[node]; !listed {
			return &obstacle{"rule " + a.Rule + " excludes " + node, "add " + node + " to that rule"}
		}
	}
	for _, d := range slices.DeleteFunc(conf.Disks(), state.IsCD) {
		name, onStorage := state.VolumeStorage(d.Volume)
		if onStorage && !c.hasStorage(node, name) {
			why := fmt.Sprintf("%s cannot use storage %s of %s", node, name, d.Key)
			return &obstacle{why, "use a storage that " + node + " has"}
		}
	}
	bridges := state.NetworksOf(c.snap, conf)
	faults := state.NetworkFaults(c.snap, node, bridges)
	for _, name := range bridges {
		fault := faults[name].Reason
		if c.network != nil {
			fault = c.network(node, name, fault)
		}
		if fault != "" {
			return &obstacle{fault, "make " + name + " available on " + node + " first"}
		}
	}
	return nil
}

func (c cluster) hasStorage(node, storage string) bool {
	return slices.ContainsFunc(c.storages, func(s pveconf.Storage) bool {
		return s.ID == storage && !s.Disable && s.Unsupported == "" && s.OnNode(node)
	})
}

func (c cluster) strictAffinity(g state.Guest) *rules.NodeAffinity {
	if r := c.rules.Of(g.SID()); r != nil && r.Affinity != nil && r.Affinity.Strict {
		return r.Affinity
	}
	return nil
}

// pinned reports whether a strict rule names one node for a guest. Such a rule is never rejected: it can only mean that
// the guest should stay down rather than run elsewhere.
func (c cluster) pinned(g state.Guest) bool {
	a := c.strictAffinity(g)
	return a != nil && len(a.Priority) == 1
}
