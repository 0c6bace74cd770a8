package sdn

import (
	"encoding/binary"
	"hash/crc32"
	"net/netip"
	"slices"

	"sauh.dev/sauh/internal/core/model"
)

// Lease assigns an IP address to a guest's NIC, to a node, or by hand to a MAC address. It does not expire, and is
// unrelated to a node's HA lease.
type Lease struct {
	Network string     `json:"network"`
	Address netip.Addr `json:"address"`
	MAC     string     `json:"mac,omitempty"` // in upper case
	VMID    model.VMID `json:"vmid,omitempty"`
	// Node is set for the address from which that node reaches guests on other nodes.
	Node string `json:"node,omitempty"`
	// Manual leases stay until they are deleted. The others are deleted with their NIC or node.
	Manual bool `json:"manual,omitempty"`
}

// Key is the lease's key in the store (the cluster's etcd).
func (l Lease) Key() string { return LeasePrefix + l.Network + "/" + l.Address.String() }

// NIC is a guest's NIC in a network that has routed subnets.
type NIC struct {
	Key     string // as in net0
	Network string
	MAC     string // in upper case
	// Static is the address that the guest's configuration gives the NIC, if any.
	Static netip.Addr
	// Down means that the NIC is disconnected.
	Down bool
	// Tagged means that it has a VLAN tag or trunks.
	Tagged bool
}

// Check refuses settings with which the NIC would not reach the network's gateway.
func (nic NIC) Check(n Network) error {
	if nic.Tagged && !n.VLANAware {
		return model.Invalidf(nic.Key,
			"network %s has no VLANs; remove tag and trunks, or use a VLAN-aware VNet or a bridge of the node",
			n.Name)
	}
	inside := slices.ContainsFunc(n.Subnets, func(s Subnet) bool { return s.Prefix.Contains(nic.Static) })
	if nic.Static.IsValid() && !inside && n.BindsNICs() {
		return model.Invalidf(nic.Key, "%s is in no subnet of network %s; use ip=dhcp, or an address in %s", nic.Static,
			n.Name, n.Routed()[0].Prefix)
	}
	return nil
}

// Fits reports whether a lease's address is one that the NIC can have.
func (nic NIC) Fits(n Network, l Lease) bool {
	if l.Network != nic.Network || l.MAC != nic.MAC || n.CheckAddress(l.Address) != nil {
		return false
	}
	if nic.Static.IsValid() {
		return l.Address == nic.Static
	}
	return n.DHCP || l.Manual
}

// CheckAddress refuses an address that cannot be leased in the network.
func (n Network) CheckAddress(a netip.Addr) error {
	for _, s := range n.Subnets {
		if s.Prefix.Contains(a) {
			return s.checkAddress(a)
		}
	}
	return model.Invalidf("ip", "%s is in no subnet of network %s; see `sauh net show %[2]s`", a, n.Name)
}

func (s Subnet) checkAddress(a netip.Addr) error {
	if a == s.Gateway || a == s.Prefix.Addr() || !s.Prefix.Contains(a.Next()) {
		return model.Invalidf("ip", "%s is the gateway, or the first or last address, of %s; use another one",
			a, s.Prefix)
	}
	return nil
}

// Pick returns a free address of a routed subnet for a MAC address. The search begins at a place that depends on the
// MAC address, so nodes rarely compete for an address, and one that was released is rarely leased again at once.
func (s Subnet) Pick(mac string, taken func(netip.Addr) bool) (netip.Addr, bool) {
	return s.search(uint64(crc32.ChecksumIEEE([]byte(mac))), false, taken)
}

// PickLast returns the last free address of a routed subnet.
func (s Subnet) PickLast(taken func(netip.Addr) bool) (netip.Addr, bool) {
	return s.search(0, true, taken)
}

// search walks through the ranges, or through the whole subnet if it has none.
func (s Subnet) search(begin uint64, backwards bool, taken func(netip.Addr) bool) (netip.Addr, bool) {
	type span struct{ first, size uint64 }
	number := func(a netip.Addr) uint64 { return uint64(binary.BigEndian.Uint32(a.AsSlice())) }
	var spans []span
	var total uint64
	for _, r := range s.Ranges {
		if r.Start.Is4() && r.End.Is4() && !r.End.Less(r.Start) {
			size := number(r.End) - number(r.Start) + 1
			spans, total = append(spans, span{number(r.Start), size}), total+size
		}
	}
	if total == 0 {
		total = 1 << (32 - s.Prefix.Bits())
		spans = []span{{number(s.Prefix.Addr()), total}}
	}
	for step := range total {
		at := (begin + step) % total
		if backwards {
			at = total - 1 - at
		}
		i := 0
		for ; at >= spans[i].size; i++ {
			at -= spans[i].size
		}
		a := netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, uint32(spans[i].first+at))))
		if s.checkAddress(a) == nil && !taken(a) {
			return a, true
		}
	}
	return netip.Addr{}, false
}
