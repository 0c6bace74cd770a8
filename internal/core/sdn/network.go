// Package sdn describes guest networks: Proxmox VE's zones, VNets and subnets, the addresses that guests have in them,
// and port forwards. It does no I/O; agent/cluster/guestnet makes a node's kernel follow it.
//
// The files below sdn/ hold pending changes. Applying them resolves them into one [Applied] record, which is all that
// nodes read. Invariant: an address has one key in the store, so it cannot be leased twice. Start with [Network].
package sdn

import (
	"cmp"
	"net/netip"
	"slices"

	"sauh.dev/sauh/internal/core/pveconf"
)

// Keys in the store (the cluster's etcd). The values are JSON of the type named.
const (
	Prefix        = "sdn/"
	AppliedKey    = Prefix + "applied"  // Applied
	StatusPrefix  = Prefix + "status/"  // + node: Status
	LeasePrefix   = Prefix + "lease/"   // + vnet + "/" + address: Lease
	ForwardPrefix = Prefix + "forward/" // + protocol + "/" + port: Forward
)

// ZoneType says how the nodes' bridges of a network are connected.
type ZoneType string

// The supported zone types.
const (
	Simple ZoneType = "simple" // not connected
	VLAN   ZoneType = "vlan"   // by a VLAN on an existing bridge
	VXLAN  ZoneType = "vxlan"  // by a tunnel
)

// VXLANPort is the default UDP port of tunnels, and VXLANOverhead the bytes that one adds to a packet over IPv4.
const (
	VXLANPort     = 4789
	VXLANOverhead = 50
)

// Applied is the configuration in force.
type Applied struct {
	// Networks are sorted by name.
	Networks []Network `json:"networks"`
}

// Network returns the network of that name.
func (a Applied) Network(name string) (Network, bool) {
	i := slices.IndexFunc(a.Networks, func(n Network) bool { return n.Name == name })
	if i < 0 {
		return Network{}, false
	}
	return a.Networks[i], true
}

// Network is a VNet with its subnets and the settings of its zone. On each node it is a bridge of the same name.
type Network struct {
	Name string   `json:"name"`
	Zone string   `json:"zone"`
	Type ZoneType `json:"type"`
	// Nodes lists the nodes that have the network. Empty means all.
	Nodes []string `json:"nodes,omitempty"`
	// Tag is the VLAN ID or the VXLAN network identifier.
	Tag int `json:"tag,omitempty"`
	// VLANAware lets NICs have VLAN tags and trunks. Such a network has no subnets.
	VLANAware bool `json:"vlan_aware,omitempty"`
	// MTU is 0 for the largest that the underlying interface allows.
	MTU int `json:"mtu,omitempty"`
	// Bridge is the existing bridge that carries the VLANs of a VLAN zone.
	Bridge string `json:"bridge,omitempty"`
	// Peers are the tunnel's endpoints. Empty means the management addresses of the network's nodes.
	Peers []netip.Addr `json:"peers,omitempty"`
	// Port is the tunnel's UDP port, or 0 for [VXLANPort].
	Port int `json:"port,omitempty"`
	// DHCP makes the nodes serve DHCP and DNS in the subnets that have a gateway.
	DHCP bool `json:"dhcp,omitempty"`
	// Unbound turns off source address filtering (see BindsNICs), although the nodes serve DHCP.
	Unbound bool `json:"unbound,omitempty"`
	// BindAll extends that filtering to NICs that were connected under Sauh 0.2.0. The VNet enables it with [BindKey].
	BindAll bool `json:"bind_all,omitempty"`
	// Domain is the DNS domain of the guests' names, or "" for the default.
	Domain  string   `json:"domain,omitempty"`
	Subnets []Subnet `json:"subnets,omitempty"`
}

// On reports whether a node has the network.
func (n Network) On(node string) bool { return len(n.Nodes) == 0 || slices.Contains(n.Nodes, node) }

// DNSDomain is the domain of the guests' names.
func (n Network) DNSDomain() string { return cmp.Or(n.Domain, n.Name+".internal") }

// Routed returns the subnets in which the nodes are the gateway. In the others, the gateway is another machine: always
// in a VLAN zone, and in a VXLAN zone without DHCP and NAT. Only IPv4 is routed.
func (n Network) Routed() []Subnet {
	return slices.DeleteFunc(slices.Clone(n.Subnets), func(s Subnet) bool {
		return !s.Gateway.Is4() || n.Type == VLAN || n.Type == VXLAN && !n.DHCP && !s.SNAT
	})
}

// Routes reports whether an address is in one of the routed subnets.
func (n Network) Routes(a netip.Addr) bool {
	return slices.ContainsFunc(n.Routed(), func(s Subnet) bool { return s.Prefix.Contains(a) })
}

// Served reports whether the nodes serve DHCP and DNS in the network.
func (n Network) Served() bool { return n.DHCP && len(n.Routed()) > 0 }

// BindsNICs reports whether guests can send only with their own MAC addresses and leases.
func (n Network) BindsNICs() bool { return n.Served() && !n.Unbound }

// Resolver returns the DNS server and the search domain of a guest that has none of its own. The first NIC with outside
// access decides. ok is false if the node's settings apply.
func (a Applied) Resolver(conf *pveconf.Guest) (server netip.Addr, domain string, ok bool) {
	for _, nic := range conf.Nets() {
		n, _ := a.Network(nic.Bridge)
		if !n.Served() {
			return netip.Addr{}, "", false
		}
		subnets, static := n.Routed(), conf.StaticAddress(nic.Key)
		s := subnets[max(0, slices.IndexFunc(subnets, func(s Subnet) bool { return s.Prefix.Contains(static) }))]
		if s.SNAT {
			return s.Resolver(), n.DNSDomain(), true
		} else if !ok {
			server, domain, ok = s.Resolver(), n.DNSDomain(), true
		}
	}
	return server, domain, ok
}

// Subnet is a range of addresses in a network.
type Subnet struct {
	Prefix  netip.Prefix `json:"prefix"`
	Gateway netip.Addr   `json:"gateway,omitzero"`
	// SNAT lets guests connect to the outside, with the address of their node.
	SNAT bool `json:"snat,omitempty"`
	// Allow lists the parts of the management network that guests may reach through NAT. Nodes, storage servers and
	// fence devices remain unreachable.
	Allow []netip.Prefix `json:"allow,omitempty"`
	// Ranges are the addresses that are leased.
	Ranges []Range `json:"ranges,omitempty"`
	// DNSServer is announced by DHCP instead of the gateway.
	DNSServer netip.Addr `json:"dns_server,omitzero"`
}

// Resolver is the DNS server of a served subnet.
func (s Subnet) Resolver() netip.Addr { return cmp.Or(s.DNSServer, s.Gateway) }

// Range is the addresses from Start to End, both included.
type Range struct {
	Start netip.Addr `json:"start"`
	End   netip.Addr `json:"end"`
}

// Status is the result of applying the configuration on one node.
type Status struct {
	// Revision is that of the [Applied] record.
	Revision int64 `json:"revision"`
	// Problems says, by network, why it does not work on the node.
	Problems map[string]string `json:"problems,omitempty"`
}
