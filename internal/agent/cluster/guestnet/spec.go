package guestnet

import (
	"maps"
	"net/netip"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/host/vnet"
)

// specOf returns the desired network state of this node.
func (s *Service) specOf(v view) vnet.Spec {
	spec := vnet.Spec{Node: s.Node}
	for _, n := range v.applied.Networks {
		if v.hostsNetwork(n, s.Node) {
			spec.Networks = append(spec.Networks, s.networkOf(v, n))
		}
		for _, subnet := range n.Subnets {
			spec.Private = append(spec.Private, subnet.Prefix)
		}
		spec.Blocked = append(spec.Blocked, n.Peers...)
	}
	if len(spec.Networks) == 0 {
		return vnet.Spec{Node: s.Node}
	}
	spec.Bindings = s.bindings(v)
	for _, node := range v.nodes {
		spec.Blocked = append(spec.Blocked, parseAll(node.AllAddresses()...)...)
		if node.Name == s.Node && node.Cluster != node.Mgmt {
			spec.Internal, _ = netip.ParseAddr(node.Cluster) // zero if it has none
		}
	}
	if spec.Floating = state.ClusterAddressIn(v.Snapshot).Address.Addr(); spec.Floating.IsValid() {
		spec.Blocked = append(spec.Blocked, spec.Floating)
	}
	spec.Blocked = append(spec.Blocked, s.serverAddresses(v.Snapshot)...)
	spec.Private = append(spec.Private, serviceNetworks(v.Snapshot)...)
	for _, f := range v.forwards {
		n, ok := v.applied.Network(f.Network)
		if !ok || !v.hostsNetwork(n, s.Node) || n.Type == sdn.Simple && v.guests[f.VMID].node != s.Node {
			continue
		}
		leases := v.addressesOf(f.VMID)
		if at := slices.IndexFunc(leases, func(l sdn.Lease) bool { return l.Network == f.Network }); at >= 0 {
			spec.Forwards = append(spec.Forwards, vnet.Forward{Forward: f, To: leases[at].Address})
		}
	}
	return spec
}

func (s *Service) networkOf(v view, n sdn.Network) vnet.Network {
	out := vnet.Network{Network: n, Endpoints: n.Peers, Senders: n.Peers}
	if n.Type == sdn.VXLAN && len(n.Peers) == 0 {
		for _, node := range v.nodes {
			if v.hostsNetwork(n, node.Name) {
				out.Endpoints = append(out.Endpoints, parseAll(node.Mgmt)...)
				out.Senders = append(out.Senders, parseAll(node.AllAddresses()...)...)
			}
		}
	}
	// If guests share a name, the one with the lowest ID gets it.
	named := map[string]model.VMID{}
	for _, id := range slices.Backward(slices.Sorted(maps.Keys(v.guests))) {
		if g := v.guests[id]; slices.ContainsFunc(g.nics, func(nic sdn.NIC) bool { return nic.Network == n.Name }) {
			named[g.name] = id
		}
	}
	for _, l := range v.leases {
		switch {
		case l.Network != n.Name || n.CheckAddress(l.Address) != nil:
		case l.Node == s.Node && n.Type == sdn.VXLAN && len(n.Routed()) > 0:
			out.NodeAddresses = append(out.NodeAddresses, l.Address)
		case l.Node != "":
			out.OtherNodeAddresses = append(out.OtherNodeAddresses, l.Address)
		default:
			g := vnet.Guest{Address: l.Address, MAC: l.MAC}
			if name := v.guests[l.VMID].name; named[name] == l.VMID {
				g.Name = name
			}
			out.Guests = append(out.Guests, g)
		}
	}
	return out
}

// parseAll returns the texts that parse as IP addresses.
func parseAll(texts ...string) (out []netip.Addr) {
	for _, text := range texts {
		if a, err := netip.ParseAddr(text); err == nil {
			out = append(out, a.WithZone("").Unmap())
		}
	}
	return out
}
