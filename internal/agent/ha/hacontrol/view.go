package hacontrol

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/ha/failover"
	"sauh.dev/sauh/internal/agent/ha/fencing"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/transfer/migration"
	corefence "sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/rules"
)

// ClusterRecords holds the store records that the views (input snapshots) of both the HA manager and the HA worker
// need. protected has the protection records, which say on which node each HA-managed guest may run, and migrations has
// the records of migrations in progress (ha.Intent). live has the liveness records, with which nodes renew their
// leases.
type ClusterRecords struct {
	storages   []pveconf.Storage
	states     map[model.VMID]pveconf.HAState
	config     map[model.VMID]ha.Resource
	protected  map[model.VMID]ha.Protected
	migrations map[model.VMID]ha.Intent
	statuses   map[model.VMID]ha.StatusRecord
	commands   map[model.VMID]ha.CommandRecord
	policy     ha.Policy
	rules      *rules.Set
	mode       ha.Mode
	live       map[string]storecache.Record[model.Live]
	nodes      map[string]storecache.Record[model.Node]
	requests   map[string]storecache.Record[ha.NodeRequest]
	modes      map[string]storecache.Record[ha.NodeMode]
	health     map[string]storecache.Record[ha.NodeHealth]
	unix       int64
}

// ReadCluster reads the records. After an error, the caller must decide nothing: with a record missing, a guest could
// appear not to be HA-managed, tied to its node or not migrating, and HA could appear armed although it was disarmed.
func ReadCluster(s storecache.Snapshot, ruleCache *state.RuleCache) (ClusterRecords, error) {
	storages, err1 := state.Effective(s, state.StorageCfgKey, pveconf.ParseStorages)
	resources, err2 := state.Effective(s, state.HAResourcesKey, pveconf.ParseHAResources)
	current := state.WithoutStaleResources(s, resources.Value)
	c := ClusterRecords{
		storages: storages.Value, states: guest.StatesOf(current), config: configOf(current), unix: time.Now().Unix(),
	}
	c.statuses, c.commands = state.StatusesIn(s, c.config), state.CommandsIn(s, c.config)
	var err3, err4, err5, err6, err7, err8, err9 error
	c.protected, err3 = state.ProtectedIn(s)
	c.migrations, err4 = state.IntentsIn(s)
	c.live, err5 = storecache.List[model.Live](s, model.LivePrefix)
	c.nodes, err6 = storecache.List[model.Node](s, model.NodePrefix)
	c.requests, err7 = storecache.List[ha.NodeRequest](s, model.HARequestPrefix)
	c.modes, err8 = storecache.List[ha.NodeMode](s, model.HANodePrefix)
	mode, err9 := storecache.Get[ha.Mode](s, model.HAModeKey)
	c.mode = mode.Value
	// a record that cannot be decoded counts as healthy
	c.health, _ = storecache.List[ha.NodeHealth](s, model.HAHealthPrefix)
	var err10 error
	c.policy, c.rules, err10 = ruleCache.Read(s, resources.Value, c.nodes)
	return c, errors.Join(err1, err2, err3, err4, err5, err6, err7, err8, err9, err10)
}

// configOf returns each resource's settings other than its requested state.
func configOf(all []pveconf.HAResource) map[model.VMID]ha.Resource {
	out := map[model.VMID]ha.Resource{}
	for _, r := range all {
		if r.Unsupported != "" || r.State == pveconf.HAIgnored {
			continue
		}
		c := ha.Resource{
			MaxRestart: r.MaxRestart, MaxRelocate: r.MaxRelocate, NoFailback: !r.Failback,
			NoRebalance: !r.AutoRebalance, Order: r.Order,
			Kind: ha.KindOf(r.Kind()),
		}
		for _, a := range r.After {
			c.After = append(c.After, ha.Dependency{VMID: a.VMID, WaitForAgent: a.WaitForAgent, Delay: a.Delay})
		}
		for _, w := range r.ResetOn {
			c.ResetOn = append(c.ResetOn, ha.GuestFault(w))
		}
		out[r.VMID] = c
	}
	return out
}

// sharedOn lists the usable shared storages of a node.
func sharedOn(all []pveconf.Storage, node string) []string {
	var out []string
	for _, s := range all {
		if s.Shared && !s.Disable && s.Unsupported == "" && s.OnNode(node) {
			out = append(out, s.ID)
		}
	}
	return out
}

// Guests describes a node's guests for core/ha; node "" means all nodes.
//
// A guest's essential disks are those without which it cannot start anywhere. If one is local, only a replica lets the
// guest recover on another node. If only other volumes are local, such as a CD image, they are dispensable: they
// prevent a migration, but a recovery leaves them behind.
func Guests(s storecache.Snapshot, c ClusterRecords, node string) []ha.Guest {
	if node != "" {
		node += "/"
	}
	return describe(s, c, state.GuestsBelow(s, node))
}

func describe(s storecache.Snapshot, c ClusterRecords, files []state.Guest) []ha.Guest {
	jobs, checks := jobsByGuest(s), state.StartChecksIn(s)
	var out []ha.Guest
	for _, f := range files {
		disks := f.Config.Disks()
		storageNames, essentialLocalReason := state.VolumesOf(state.EssentialDisks(disks, c.storages), c.storages)
		cdStorages, _ := state.VolumesOf(slices.DeleteFunc(disks, func(d pveconf.Disk) bool { return !state.IsCD(d) }),
			nil)
		localReason := essentialLocalReason
		if localReason == "" {
			_, localReason = state.VolumesOf(state.RequiredDisks(state.DisksWithPending(f.Config), c.storages),
				c.storages)
		}
		noLiveReason := ""
		if localReason != "" && !slices.ContainsFunc(jobs[f.ID], isSynchronous) {
			noLiveReason = migration.NoLiveSnapshots(f.Config, c.storages)
		}
		if migration.TPMInSnapshots(f.Config) {
			noLiveReason = migration.NoLiveTPM
		}
		onRBD := corefence.AllOn(storages.OnRBD(c.storages), fencing.DisksToFence(f.Config, c.storages))
		g := ha.Guest{
			VMID: f.ID, Node: f.Node, Revision: f.Revision, MemoryMiB: f.Config.MemoryMiB(),
			CPUs:     f.Config.Cores() * f.Config.Sockets(),
			Storages: storageNames, Local: localReason, Lock: f.Config.Lock(), RBD: onRBD, NoLive: noLiveReason,
			Idle: f.Config.Template(), Kind: ha.KindOf(f.Kind()), Networks: state.NetworksOf(s, f.Config),
			Media: cdStorages, Dispensable: localReason != "" && essentialLocalReason == "",
			Refusals: refusals(checks, f),
		}
		if f.Kind() == model.CT {
			g.CPUs = f.Config.Container().Cores // 0 means unlimited, also in placement
		}
		if why := f.Config.HostAccess(); why != "" {
			g.Local, g.Dispensable, localReason = why, false, "" // replicas do not help a guest that accesses the host
		}
		_, managed := c.states[f.ID]
		if managed && localReason != "" {
			addReplicas(s, c, f.Config, jobs[f.ID], &g)
		}
		if localReason != "" && (managed || len(jobs[f.ID]) > 0) {
			g.ReplicaNodes, g.NoReplica = replicaNodes(s, c, f, jobs[f.ID])
		}
		if g.Dispensable || g.Replicas != nil && len(g.Replicas.Usable) > 0 {
			g.Pinned = pinnedReason(f, c, g.Dispensable)
		}
		out = append(out, g)
	}
	return out
}

// refusals returns the other nodes' reasons for not being able to start a guest. They are uncertain if the guest has a
// hook script, which may remove the cause.
func refusals(checks map[string]ha.StartChecks, f state.Guest) (out map[string]place.Refusal) {
	for node, r := range checks {
		if result := r.Guests[f.ID]; result.Error != "" && node != f.Node {
			if out == nil {
				out = map[string]place.Refusal{}
			}
			out[node] = place.Refusal{
				Reason:    node + " could not start it: " + result.Error,
				Uncertain: result.Uncertain || f.Config.HookScript() != "",
			}
		}
	}
	return out
}

// addReplicas fills in the replicas of a guest's local disks. A scheduled job's replicas are usable if the writes that
// a failover would lose (Lost) are within the job's limit (Bound).
func addReplicas(
	s storecache.Snapshot, c ClusterRecords, conf *pveconf.Guest, jobs []pveconf.Replication, g *ha.Guest,
) {
	localDisks := failover.LocalDisks(conf, c.storages)
	if len(localDisks) == 0 {
		return
	}
	var r ha.Replicas
	all, _ := failover.ReplicasOf(s, g.VMID, g.Node, localDisks, time.Unix(c.unix, 0))
	for _, replicas := range all {
		switch {
		case replicas.Job.Synchronous && replicas.Lost == 0 && !replicas.Job.Disable:
			r.Usable = append(r.Usable, *replicas.Replicas())
		case replicas.Bound == 0 || replicas.Job.Disable:
			if !replicas.Job.Synchronous {
				g.NoFailover = noFailoverReason(replicas.Job)
			}
			continue // the job allows no loss, or no longer updates the replica
		case replicas.Lost <= replicas.Bound:
			r.Usable = append(r.Usable, *replicas.Replicas())
		default:
			r.Why = fmt.Sprintf("the replicas on %s are %v behind, and the allowed data loss is %v",
				replicas.Job.Target, replicas.Lost.Round(time.Second), replicas.Bound.Round(time.Second))
		}
		g.Replicas = &r
	}
	// the guest stays registered for self-fencing while its replica is not in sync
	if i := slices.IndexFunc(jobs, isSynchronous); g.Replicas == nil && i >= 0 {
		r.Why, g.Replicas = "its replica on "+jobs[i].Target+" is not in sync; see `sauh replication list`", &r
	}
	if g.Replicas == nil && replicasMigrating(s, jobs, time.Unix(c.unix, 0)) {
		r.Why, g.Replicas = "its replicas are being exchanged by a migration", &r
	}
	r.Shared = slices.DeleteFunc(slices.Clone(g.Storages), func(name string) bool {
		return slices.ContainsFunc(c.storages, func(s pveconf.Storage) bool { return s.ID == name && !s.Shared })
	})
}
