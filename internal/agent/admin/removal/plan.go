package removal

import (
	"context"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/admin/cephadmin"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/failover"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// PlanRemoval implements api.Removal.
func (s *Service) PlanRemoval(_ context.Context, node string) (api.NodeRemoval, error) {
	if err := s.checkOffline(node); err != nil {
		return api.NodeRemoval{}, err
	}
	snap := s.Cache.Snapshot()
	guests := state.GuestsBelow(snap, node+"/")
	if _, err := (state.Roster{Cache: s.Cache}).Node(node); err != nil && len(guests) == 0 {
		return api.NodeRemoval{}, err
	}
	plan := api.NodeRemoval{Node: node, Guests: []api.OrphanedGuest{}, References: references(snap, node)}
	for _, g := range guests {
		plan.Guests = append(plan.Guests, describe(snap, g))
	}
	return plan, nil
}

// Orphans implements api.Removal. It lists the guests whose nodes were removed from the cluster.
func (s *Service) Orphans(context.Context) ([]api.OrphanedGuest, error) {
	snap := s.Cache.Snapshot()
	var out []api.OrphanedGuest
	for _, o := range state.OrphansIn(snap) {
		row := describe(snap, o.Guest)
		row.At, row.Stopped = o.Record.At, o.Record.Stopped
		out = append(out, row)
	}
	return out, nil
}

func describe(snap storecache.Snapshot, g state.Guest) api.OrphanedGuest {
	row := api.OrphanedGuest{
		VMID: g.ID, Node: g.Node, LocalDisks: []string{}, SharedDisks: []string{}, Replicas: []string{},
	}
	row.Name, _ = g.Config.Get("name")
	// A parse error is ignored here. RestoreOrphan reports it.
	all, _ := storecache.Decode(snap, state.StorageCfgKey, pveconf.ParseStorages)
	for _, d := range dataDisks(g.Config) {
		if isShared(d, all.Value) {
			row.SharedDisks = append(row.SharedDisks, d.Volume)
		} else {
			row.LocalDisks = append(row.LocalDisks, d.Volume)
		}
	}
	if local := failover.LocalDisks(g.Config, all.Value); len(local) > 0 {
		replicas, _ := failover.ReplicasOf(snap, g.ID, g.Node, replicated(local), time.Now())
		for _, r := range replicas {
			row.Replicas = append(row.Replicas, r.Job.Target)
		}
	}
	return row
}

// replicated removes the disks that are excluded from replication.
func replicated(disks []pveconf.Disk) []pveconf.Disk {
	return slices.DeleteFunc(disks, func(d pveconf.Disk) bool { return d.NoReplicate })
}

// dataDisks lists a guest's disks, unused ones included, without CDs and the cloud-init disk, which is generated.
func dataDisks(conf *pveconf.Guest) []pveconf.Disk {
	disks := slices.DeleteFunc(conf.Disks(), func(d pveconf.Disk) bool { return d.CDROM || d.CloudInit() })
	for _, unused := range conf.Unused() {
		disks = append(disks, pveconf.Disk{Key: unused.Key, Volume: unused.Value})
	}
	return disks
}

func isShared(d pveconf.Disk, all []pveconf.Storage) bool {
	_, local := state.VolumesOf([]pveconf.Disk{d}, all)
	return local == "" || d.Shared
}

// references lists the settings that name a node. It skips files that cannot be parsed, which `sauh doctor` reports.
func references(snap storecache.Snapshot, node string) []api.NodeReference {
	out := []api.NodeReference{}
	add := func(what, command string) { out = append(out, api.NodeReference{What: what, Command: command}) }
	text := func(key string) []byte { kv, _ := snap.Get(key); return kv.Value }
	joinOthers := func(nodes []string) string {
		return strings.Join(slices.DeleteFunc(nodes, func(n string) bool {
			name, _, _ := strings.Cut(n, ":")
			return name == node
		}), ",")
	}
	if text(cephadmin.ConfKey) != nil {
		add("Ceph daemons, if the node ran any", "sauh ceph forget "+node)
	}
	jobs, _ := pveconf.ParseReplications(text(state.ReplicationCfgKey))
	for _, job := range jobs {
		if job.Target == node {
			add("replication job "+job.ID, "sauh replication remove "+job.ID+" --force")
		}
	}
	storages, _ := pveconf.ParseStorages(text(state.StorageCfgKey))
	for _, st := range storages {
		switch {
		case !slices.Contains(st.Nodes, node):
		case len(st.Nodes) == 1:
			add("storage "+st.ID, "sauh storage remove "+st.ID)
		default:
			add("storage "+st.ID, "sauh storage set "+st.ID+" --nodes "+joinOthers(st.Nodes))
		}
	}
	rules, _ := pveconf.ParseHARules(text(state.HARulesKey))
	for _, r := range rules {
		nodes, _ := r.Section.Get("nodes")
		switch {
		case !slices.ContainsFunc(r.Nodes, func(n pveconf.RuleNode) bool { return n.Name == node }):
		case len(r.Nodes) == 1:
			add("HA rule "+r.ID, "sauh ha rules remove "+r.ID)
		default:
			add("HA rule "+r.ID, "sauh ha rules set "+r.ID+" --nodes "+joinOthers(pveconf.SplitList(nodes)))
		}
	}
	methods, _ := pveconf.ParseFence(text(state.FenceCfgKey))
	for _, m := range methods {
		switch {
		case !slices.Contains(m.Nodes, node):
		case len(m.Nodes) == 1:
			add("fence method "+m.ID, "sauh ha fence remove "+m.ID)
		default:
			add("fence method "+m.ID, "sauh ha fence set "+m.Type+" "+m.ID+" nodes="+joinOthers(m.Nodes))
		}
	}
	if key := state.NodeFirewallKey(node); text(key) != nil {
		add("the node's firewall rules", "rm /etc/sauh/cluster/"+strings.TrimPrefix(key, model.ConfigPrefix))
	}
	return out
}
