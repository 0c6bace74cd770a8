package sdnadmin

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
)

// queryTimeout is how long a change waits for a node's interfaces. If a node does not respond in time, any conflict
// appears later in that node's status.
const queryTimeout = 3 * time.Second

// interfaces queries the online nodes for their interfaces. For offline nodes, it returns only the known addresses.
func (s *Service) interfaces(ctx context.Context) []sdn.Interface {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	nodes := state.Roster{Cache: s.Cache}.Nodes()
	lists := make([][]sdn.Interface, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() { lists[i] = append(s.queryInterfaces(ctx, n), knownAddresses(n)) })
	}
	wg.Wait()
	return append(slices.Concat(lists...), sdn.Interface{Addresses: s.Servers(ctx)})
}

func (s *Service) queryInterfaces(ctx context.Context, n model.Node) (out []sdn.Interface) {
	if n.Witness || !s.online(n.Name) {
		return nil
	}
	list, err := s.Interfaces(ctx, n.Name)
	if err != nil {
		s.Log.Warn("guest networks are not checked against a node's interfaces", "node", n.Name, "err", err)
	}
	for _, i := range list {
		out = append(out, sdn.Interface{Node: n.Name, Name: i.Name, Addresses: i.Addresses})
	}
	return out
}

func (s *Service) online(node string) bool { return node == s.Node || s.Online(node) }

func knownAddresses(n model.Node) sdn.Interface {
	out := sdn.Interface{Node: n.Name}
	for text := range strings.FieldsSeq(n.Mgmt + " " + n.Cluster + " " + n.Aliases) {
		if a, err := netip.ParseAddr(text); err == nil {
			out.Addresses = append(out.Addresses, netip.PrefixFrom(a, a.BitLen()))
		}
	}
	return out
}

// environmentIn returns the cluster state that SDN changes are validated against, without the nodes' interfaces.
func (s *Service) environmentIn(snap storecache.Snapshot) sdn.Environment {
	env := sdn.Environment{
		Leases:   storecache.Values[sdn.Lease](snap, sdn.LeasePrefix),
		Forwards: storecache.Values[sdn.Forward](snap, sdn.ForwardPrefix),
	}
	for _, n := range (state.Roster{Cache: s.Cache}).Hosts() {
		env.Hosts = append(env.Hosts, n.Name)
	}
	for _, g := range state.GuestsIn(snap) {
		env.NICs = append(env.NICs, attachments(g, g.Config)...)
		if pending, err := g.Config.Pending(); err == nil && pending.Set != nil {
			env.NICs = append(env.NICs, attachments(g, pending.Set)...)
		}
	}
	return env
}

func attachments(g state.Guest, conf *pveconf.Guest) (out []sdn.Attachment) {
	for _, nic := range conf.Nets() {
		static := conf.StaticAddress(nic.Key)
		out = append(out, sdn.Attachment{VMID: g.ID, Node: g.Node, Network: nic.Bridge, Static: static})
	}
	return out
}
