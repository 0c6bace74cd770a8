package nicfilter

import (
	"context"
	"log/slog"
	"net/netip"
	"sync/atomic"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/ceph/daemons"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/host/wait"
)

// NodeDeps are the dependencies of [NodeFilter].
type NodeDeps struct {
	Node  string
	Log   *slog.Logger
	Cache *storecache.Cache
	// Networks is network.LocalNetworks.
	Networks func(addresses ...string) ([]netip.Prefix, error)
	// Moved, if not nil, returns new addresses of members that their node records do not have yet.
	Moved func() []netip.Addr
	// Set is network.NodeFilter.Set.
	Set func(ctx context.Context, cluster *firewall.File, node firewall.Node) error
}

// NodeFilter applies the rules in cluster.fw and host.fw to this node's own traffic.
type NodeFilter struct {
	NodeDeps

	problem atomic.Value // string
}

// NewNodeFilter returns a new [NodeFilter]. It starts nothing.
func NewNodeFilter(d NodeDeps) *NodeFilter { return &NodeFilter{NodeDeps: d} }

// Run keeps the kernel's rules current until ctx is done. The rules stay in force afterwards.
func (f *NodeFilter) Run(ctx context.Context) {
	inputs := storecache.Prefixes(state.ClusterFirewallKey, state.NodeFirewallKey(f.Node), model.NodePrefix,
		sdn.AppliedKey,
		state.DatacenterKey, state.LastValidKey(state.DatacenterKey), model.ConfigPrefix+daemons.Conf)
	follow(ctx, f.Cache, inputs, func() { f.Apply(ctx) })
}

// Apply installs the rules once. If that fails, the previous rules stay in force and [NodeFilter.Problem] says why.
func (f *NodeFilter) Apply(ctx context.Context) {
	problem := ""
	if err := f.apply(ctx); err != nil && ctx.Err() == nil {
		problem = err.Error()
	}
	if before := f.problem.Swap(problem); before != problem && problem != "" {
		f.Log.Warn("cannot apply the node's firewall rules", "err", problem)
	}
}

// Problem returns why the node's rules are not in force, or "".
func (f *NodeFilter) Problem() string {
	problem, _ := f.problem.Load().(string)
	return problem
}

func (f *NodeFilter) apply(ctx context.Context) error {
	s := f.Cache.Snapshot()
	cluster, err := clusterFirewall(s)
	if err != nil {
		return state.InFile(state.ClusterFirewallKey, err)
	}
	key := state.NodeFirewallKey(f.Node)
	host, err := ParseFile(s, key, firewall.OfNode)
	if err != nil {
		return state.InFile(key, err)
	}
	node := firewall.Node{File: host}
	if !firewall.NodeFiltered(cluster, host) {
		return f.Set(ctx, cluster, node)
	}
	if err := firewall.Check(cluster, host); err != nil {
		return state.InFile(key, err)
	}
	members, err := storecache.List[model.Node](s, model.NodePrefix)
	if err != nil {
		return err // rules that omit a member would block its traffic
	}
	for _, m := range members {
		for _, text := range m.Value.AllAddresses() {
			if a, err := netip.ParseAddr(text); err == nil {
				node.Members = append(node.Members, a.WithZone("").Unmap())
			}
		}
		if m.Value.Name != f.Node {
			continue
		}
		if node.Networks, err = f.Networks(m.Value.Mgmt, m.Value.Cluster); err != nil {
			return err
		}
	}
	if f.Moved != nil {
		node.Members = append(node.Members, f.Moved()...)
	}
	node.Migration, node.Ceph = serviceNetworks(s)
	applied, _ := storecache.Get[sdn.Applied](s, sdn.AppliedKey) // the store cache logs an unreadable record
	node.Guests = applied.Value.Networks
	return f.Set(ctx, cluster, node)
}

// serviceNetworks returns the migration network from datacenter.cfg and the networks from ceph.conf. An unset network
// is the zero Prefix.
func serviceNetworks(s storecache.Snapshot) (migration, storage []netip.Prefix) {
	datacenter, _ := state.Effective(s, state.DatacenterKey, pveconf.ParseDatacenter)
	settings, _ := datacenter.Value.Migration()
	network, _ := netip.ParsePrefix(settings.Network)
	conf, _ := s.Get(model.ConfigPrefix + daemons.Conf)
	return []netip.Prefix{network}, ceph.Networks(conf.Value)
}

// follow calls do now, after each change of its inputs, and every repairInterval, until ctx is done.
func follow(ctx context.Context, cache *storecache.Cache, inputs storecache.Filter, do func()) {
	changed, stop := cache.SubscribeFunc(inputs)
	defer stop()
	for ctx.Err() == nil {
		do()
		wait.SleepOrWake(ctx, repairInterval, changed)
	}
}
