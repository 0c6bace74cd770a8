package vnet

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
)

const bindingTable = "sauh-net-bindings"

// ErrNotBound means that the bindings are not in force, so that a guest could spoof the addresses of others.
var ErrNotBound = errors.New("bind NICs to their addresses")

// Binding is an anti-spoofing rule: it limits what a guest sends through one port of a bridge. The port need not exist
// yet.
type Binding struct {
	Port string
	// MACs and Addresses are the sources that the guest may use. Without MACs, it can send nothing.
	MACs      []string
	Addresses []netip.Addr
}

// bindingRules returns the body of the table, or "" if none is needed. Its hook comes before the bridge learns an
// address, before connection tracking, and before the guest's own firewall, which cannot accept what it drops.
func bindingRules(bindings []Binding) string {
	if len(bindings) == 0 {
		return ""
	}
	var r rules
	var jumps set
	for _, b := range bindings {
		r.chain(b.Port, "", "", 0, func() { r.bind(b) })
		jumps = append(jumps, fmt.Sprintf("%q : goto %[1]s", b.Port))
	}
	r.chain("from-guests", "filter", "prerouting", -300, func() { r.add("iifname vmap %s", jumps) })
	return r.String()
}

func (r *rules) bind(b Binding) {
	const (
		// The offset of the client's MAC address in a DHCP request, from the start of the UDP header.
		dhcpClient = "@th,288,48"
		// QEMU announces a migrated guest with this protocol.
		rarp = "0x8035"
	)
	macs, sources := set(b.MACs), addresses(b.Addresses, true)
	if len(macs) == 0 {
		r.add("drop")
		return
	}
	r.add("ether saddr != %s drop", macs)
	// A request may have any source, so that a guest that comes from another network is told its new address.
	for _, mac := range macs {
		r.add("meta protocol ip udp dport 67 %s 0x%s accept", dhcpClient, strings.ReplaceAll(mac, ":", ""))
	}
	r.add("meta protocol ip udp dport { 67, 68 } drop")
	r.add("meta protocol ip ip saddr %s accept", sources)
	r.add("meta protocol arp arp saddr ether %s arp saddr ip %s accept", macs, append(sources, "0.0.0.0"))
	r.add("meta protocol ip6 icmpv6 type { nd-router-advert, nd-redirect } drop")
	r.add("meta protocol ip6 udp dport 546 drop")
	r.add("meta protocol { ip6, %s } accept", rarp)
	r.add("drop") // also what is hidden behind VLAN tags
}
