package vnet

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/host/network"
)

const (
	table         = "sauh-net"
	handoverTable = "sauh-net-handover"
	// storagePorts are those of NFS and of Ceph's monitors. Such servers trust a node's address, and a node may use
	// some that the configuration does not name.
	storagePorts = "{ 111, 2049, 3300, 6789 }"
)

// rules collects the body of a table.
type rules struct{ strings.Builder }

// add writes a rule. Arguments of type set become anonymous sets; a rule with an empty one matches nothing, and is
// left out.
func (r *rules) add(format string, args ...any) {
	for _, a := range args {
		if s, ok := a.(set); ok && len(s) == 0 {
			return
		}
	}
	fmt.Fprintf(r, "\t\t"+format+"\n", args...)
}

// chain writes a chain; hook is "" for one that is jumped to.
func (r *rules) chain(name, kind, hook string, priority int, body func()) {
	fmt.Fprintf(r, "\tchain %s {\n", name)
	if hook != "" {
		r.add("type %s hook %s priority %d; policy accept;", kind, hook, priority)
	}
	body()
	r.WriteString("\t}\n")
}

type set []string

func (s set) String() string {
	return "{ " + strings.Join(slices.Compact(slices.Sorted(slices.Values(s))), ", ") + " }"
}

func names(list ...string) (s set) {
	for _, name := range list {
		s = append(s, strconv.Quote(name))
	}
	return s
}

func addresses(list []netip.Addr, is4 bool) (s set) {
	for _, a := range list {
		if a.IsValid() && a.Is4() == is4 {
			s = append(s, a.WithZone("").String())
		}
	}
	return s
}

// prefixes returns the IPv4 prefixes. nft merges those that overlap.
func prefixes(list []netip.Prefix) (s set) {
	for _, p := range list {
		if p.Addr().Is4() {
			s = append(s, p.Masked().String())
		}
	}
	return s
}

func subnets(list []sdn.Subnet) (s set) {
	for _, subnet := range list {
		s = append(s, subnet.Prefix.String())
	}
	return s
}

// nodeInterfaces returns the node's interfaces in a network.
func nodeInterfaces(n Network) set {
	if len(n.Routed()) == 0 {
		return nil
	}
	return names(sdn.GatewayDevice+n.Name, sdn.NodeDevice+n.Name)
}

// ruleset returns the body of the table, or "" if none is needed. routing are the interfaces that may route only to
// guests.
func ruleset(spec Spec, uplinks []network.Interface, routing []string) string {
	if len(spec.Networks) == 0 {
		return ""
	}
	t := layout{Spec: spec}
	t.Private = slices.Concat(spec.Private, []netip.Prefix{netip.MustParsePrefix("169.254.0.0/16")})
	for _, i := range uplinks {
		t.Private = append(t.Private, i.Addresses...)
		for _, p := range i.Addresses {
			if p.Addr() != spec.Internal {
				t.public = append(t.public, p.Addr())
			}
		}
	}
	if spec.Floating.IsValid() {
		t.public = append(t.public, spec.Floating)
	}
	t.tunnelPorts = set{strconv.Itoa(sdn.VXLANPort)}
	for _, n := range spec.Networks {
		t.bridges, t.interfaces = append(t.bridges, names(n.Name)...), append(t.interfaces, nodeInterfaces(n)...)
		t.routed = append(t.routed, subnets(n.Routed())...)
		t.tunnelPorts = append(t.tunnelPorts, strconv.Itoa(tunnelPort(n)))
	}
	t.input()
	t.forward(routing)
	if needsRouting(spec) {
		t.translate()
	}
	return t.String()
}

// layout is a node's networks, in the terms of the rules. interfaces holds the nodeInterfaces of all networks.
type layout struct {
	rules
	Spec

	bridges, interfaces, routed, tunnelPorts set
	public                                   []netip.Addr // where ports are forwarded
}

// input lets guests reach nothing on the node but DHCP, DNS and ping, and lets only peers into a tunnel.
func (t *layout) input() {
	t.chain("untracked", "filter", "prerouting", -310, func() {
		t.add("iifname %s meta mark set 0", t.interfaces) // clear the mark that the guest's firewall has set
		// With br_netfilter, a packet would be tracked on the bridge before the gateway gets it, and its connection
		// could then no longer be translated. The guest firewall marks the packets that it tracks in a conntrack zone
		// of its own.
		t.add("iifname %s meta mark 0 notrack", t.bridges)
		t.untrackTunnels()
	})
	t.chain("untracked-output", "filter", "output", -310, t.untrackTunnels)
	t.chain("input", "filter", "input", -10, func() {
		for _, n := range t.Networks { // first, because they are most of the packets
			if guests := slices.Concat(t.bridges, t.interfaces); n.Type == sdn.VXLAN {
				t.add("%s iifname != %s ip saddr %s accept", tunnelPackets(n), guests, addresses(n.Senders, true))
				t.add("%s iifname != %s ip6 saddr %s accept", tunnelPackets(n), guests, addresses(n.Senders, false))
			}
		}
		t.add("iifname %s ct direction reply accept", t.interfaces)
		for _, n := range t.Networks {
			if n.Served() {
				t.add("iifname %s udp dport 67 accept", names(sdn.GatewayDevice+n.Name))
			}
			for _, s := range n.Routed() {
				t.add("iifname %s ip daddr %s icmp type echo-request accept", nodeInterfaces(n), s.Prefix)
				if n.DHCP {
					t.add("iifname %s ip daddr %s meta l4proto { tcp, udp } th dport 53 accept",
						nodeInterfaces(n), s.Gateway)
				}
			}
		}
		t.add("iifname %s drop", slices.Concat(t.bridges, t.interfaces))
		t.add(`iifname != "lo" ip daddr %s drop`, t.routed)
		for _, n := range t.Networks {
			if n.Type == sdn.VXLAN {
				t.add("%s drop", tunnelPackets(n))
			}
		}
	})
}

// tunnelPackets matches by the port and the network identifier, so that other tunnels of the node are not affected.
func tunnelPackets(n Network) string {
	return fmt.Sprintf("udp dport %d @th,96,24 %d", tunnelPort(n), n.Tag)
}

// untrackTunnels saves time, and keeps guests from filling the connection table with the tunnels' source ports.
func (t *layout) untrackTunnels() {
	for _, n := range t.Networks {
		if n.Type == sdn.VXLAN {
			t.add("%s notrack", tunnelPackets(n))
		}
	}
}

// forward isolates the networks. With br_netfilter, bridged packets pass it too, with their bridge on both sides.
func (t *layout) forward(routing []string) {
	t.chain("outbound", "", "", 0, func() {
		t.add("oifname %s drop", slices.Concat(t.bridges, t.interfaces))
		t.add("ct direction reply accept")
		t.add("ip daddr %s drop", addresses(t.Blocked, true))
		t.add("udp dport %s drop", t.tunnelPorts)
		t.add("ct state invalid drop")                    // it would leave untranslated
		t.add("ct state new tcp flags & syn != syn drop") // see handoverRules
		for _, n := range t.Networks {
			for _, s := range natSubnets(n) {
				t.add("ip saddr %s ip daddr %s accept", s.Prefix, prefixes(s.Allow))
			}
		}
		t.add("ip daddr %s drop", prefixes(t.Private))
		t.add("meta l4proto { tcp, udp } th dport %s drop", storagePorts)
		for _, n := range t.Networks {
			t.add("ip saddr %s accept", subnets(natSubnets(n)))
		}
	})
	t.chain("forward", "filter", "forward", -10, func() {
		for _, n := range t.Networks {
			t.add("iifname %q oifname %[1]q accept", n.Name)
			t.add("iifname %q drop", n.Name)
			t.add("iifname %s oifname %[1]s accept", nodeInterfaces(n))
			t.add("iifname %s ip saddr %s jump outbound", nodeInterfaces(n), subnets(n.Routed()))
		}
		t.add("iifname %s drop", t.interfaces)
		t.add("oifname %s ct direction reply accept", t.interfaces)
		t.add("oifname %s ct status dnat accept", t.interfaces)
		t.add("oifname %s drop", t.interfaces)
		for _, name := range routing {
			t.add("meta nfproto ipv4 iifname %q oifname != %[1]q drop", name)
		}
	})
}

func (t *layout) translate() {
	t.chain("forwards", "", "", 0, func() {
		for _, f := range t.Forwards {
			from := ""
			if f.Source.IsValid() {
				from = "ip saddr " + f.Source.String() + " "
			}
			t.add("%s%s dport %d dnat ip to %s:%d", from, f.Protocol, f.Port, f.To, f.GuestPort)
		}
	})
	t.redirectDNS()
	public := addresses(t.public, true)
	t.chain("arriving", "nat", "prerouting", -100, func() {
		t.add("iifname %s meta l4proto { tcp, udp } th dport 53 jump dns", t.interfaces)
		t.add("iifname != %s ip daddr %s jump forwards", slices.Concat(t.bridges, t.interfaces), public)
	})
	t.chain("local", "nat", "output", -100, func() { t.add("ip daddr %s jump forwards", public) })
	t.chain("leaving", "nat", "postrouting", 100, func() {
		// The reply must come back to this node, wherever the guest runs by then.
		t.add("oifname %s ct status dnat masquerade", t.interfaces)
		t.add("oifname %s accept", t.interfaces)
		// Some servers trust ports below 1024.
		t.add("iifname %s meta l4proto { tcp, udp } masquerade to :1024-65535", t.interfaces)
		t.add("iifname %s masquerade", t.interfaces)
	})
}

// redirectDNS makes a guest's gateway answer the queries for DNS servers that the guest cannot reach through NAT.
// Guests that cloud-init has configured with the node's resolver, or with the gateway of their former network, then
// resolve names without reconfiguration.
func (t *layout) redirectDNS() {
	each := func(rule func(Network, sdn.Subnet)) {
		for _, n := range t.Networks {
			for _, s := range natSubnets(n) {
				if n.Served() {
					rule(n, s)
				}
			}
		}
	}
	t.chain("dns-gateway", "", "", 0, func() {
		each(func(n Network, s sdn.Subnet) {
			t.add("iifname %s ip saddr %s dnat ip to %s", nodeInterfaces(n), s.Prefix, s.Gateway)
		})
	})
	t.chain("dns", "", "", 0, func() {
		t.add("ip daddr %s goto dns-gateway", addresses(t.Blocked, true))
		each(func(n Network, s sdn.Subnet) {
			t.add("ip saddr %s ip daddr %s return", s.Prefix, subnets(n.Routed()))
			t.add("ip saddr %s ip daddr %s return", s.Prefix, prefixes(s.Allow))
		})
		t.add("ip daddr %s goto dns-gateway", prefixes(t.Private))
	})
}

// handoverRules keep a guest's outgoing TCP connections alive through a migration. Only the node on which a connection
// began has its NAT state. So a gateway copies the packets of unknown connections to all other nodes, and all but the
// original node drop them.
func handoverRules(spec Spec) string {
	var copies rules
	for _, n := range spec.Networks {
		for _, s := range natSubnets(n) {
			for _, other := range n.OtherNodeAddresses {
				if s.Prefix.Contains(other) && slices.ContainsFunc(n.NodeAddresses, s.Prefix.Contains) {
					copies.add("iifname %q ip saddr %s dup to %s device %q",
						sdn.GatewayDevice+n.Name, s.Prefix, other, sdn.NodeDevice+n.Name)
				}
			}
		}
	}
	if copies.Len() == 0 {
		return ""
	}
	var r rules
	r.chain("copy", "", "", 0, func() { r.WriteString(copies.String()) })
	r.chain("forward", "filter", "forward", -20, func() {
		r.add("tcp flags & syn == 0 ct state new,invalid jump copy")
	})
	return r.String()
}
