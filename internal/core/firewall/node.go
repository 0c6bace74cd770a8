package firewall

import (
	"cmp"
	"net/netip"
	"slices"

	"sauh.dev/sauh/internal/core/sdn"
)

// NodeTable is the name of the tables that filter the node's own traffic.
const NodeTable = "sauh-node"

const (
	managementPorts = "{ 22, 8006 }" // SSH and the API
	cephPorts       = "{ 3300, 6789, 6800-7568 }"
	migrationPorts  = "32768-65535" // the target listens on a port that the kernel picks
)

// Node is the input of [NodeRuleset].
type Node struct {
	// File is the node's host.fw; nil is an empty one.
	File *File
	// Members are the addresses of all cluster members.
	Members []netip.Addr
	// Networks are the node's management and cluster networks.
	Networks []netip.Prefix
	// Migration and Ceph are the networks of these services, in which members may have further addresses.
	Migration, Ceph []netip.Prefix
	// Guests are the guest networks.
	Guests []sdn.Network
}

// HasNodeRules reports whether cluster.fw has rules, or a policy other than ACCEPT, for nodes.
func (f *File) HasNodeRules() bool {
	return len(f.Rules) > 0 || cmp.Or(f.Options["policy_in"], Accept) != Accept ||
		cmp.Or(f.Options["policy_out"], Accept) != Accept
}

// NodeFiltered reports whether the node with the file host, which may be nil, filters its own traffic. Enabling the
// firewall is not enough, because a cluster that uses it only for guests must not lock its nodes.
func NodeFiltered(cluster, host *File) bool {
	host = cmp.Or(host, &File{})
	enabled := func(r Rule) bool { return !r.Disabled }
	policies := File{Options: cluster.Options}
	return cluster.Options["enable"] == "1" && host.Options["enable"] != "0" &&
		(policies.HasNodeRules() || slices.ContainsFunc(cluster.Rules, enabled) ||
			slices.ContainsFunc(host.Rules, enabled))
}

// NodeRuleset returns the input for `nft -f` that replaces [NodeTable] in one step, or removes it if the node is not
// filtered. The files must have passed [Check].
func NodeRuleset(cluster *File, n Node) string {
	b := newBuilder(cluster, ByMark)
	b.onNode = true
	for _, family := range []string{"bridge", "inet"} {
		b.line(0, "table %s %s", family, NodeTable)
		b.line(0, "delete table %s %s", family, NodeTable)
	}
	if !NodeFiltered(cluster, n.File) {
		return b.String()
	}
	host := cmp.Or(n.File, &File{})
	rules := slices.Concat(host.Rules, cluster.Rules)
	var members []span
	for _, a := range n.Members {
		members = append(members, span{a, a})
	}
	// If br_netfilter is loaded, the kernel tracks bridged traffic even when no guest is filtered.
	b.line(0, "table bridge %s {", NodeTable)
	b.zones(nil)
	b.line(0, "}")
	b.line(0, "table inet %s {", NodeTable)
	b.zoneByMark()
	b.groups(rules)
	for _, c := range []struct{ hook, way, peer, policy string }{
		{"input", "in", "saddr", Drop},
		{"output", "out", "daddr", Accept},
	} {
		b.chain(c.hook, func() {
			b.line(2, "type filter hook %s priority filter; policy accept;", c.hook)
			b.line(2, "%cifname \"lo\" accept", c.way[0])
			// Traffic between members is accepted before all rules, so that no rule can cost the cluster its quorum or
			// a node its HA lease.
			for _, m := range addresses(c.peer, is, merge(members)) {
				b.line(2, "%saccept", m)
			}
			b.service(c.peer, n, n.Migration, migrationPorts)
			b.service(c.peer, n, n.Ceph, cephPorts)
			b.guestNetworks(c.peer, c.way, n.Guests)
			b.line(2, "ct state established,related ct zone != %d accept", bridgedZone)
			if host.Options["nf_conntrack_allow_invalid"] != "1" {
				b.line(2, "ct state invalid drop")
			}
			if c.way == "in" {
				b.blacklist()
			}
			b.essentials(host, c.way)
			b.rules(names{cluster, nil, b.found}, rules, c.way, "", "node")
			if c.way == "in" {
				b.management(n.Networks)
			}
			b.policy(cmp.Or(cluster.Options["policy_"+c.way], c.policy), host.Options["log_level_"+c.way], "node",
				c.way)
		})
	}
	b.line(0, "}")
	return b.String()
}

// service accepts a cluster service's ports from that service's networks. It skips a network that contains the members'
// management or cluster addresses: members are already accepted there, and other machines need an explicit rule.
func (b *builder) service(peer string, n Node, networks []netip.Prefix, ports string) {
	var own []span
	for _, p := range networks {
		if p.IsValid() && !slices.ContainsFunc(n.Members, p.Contains) {
			own = append(own, spanOf(p))
		}
	}
	for _, m := range addresses(peer, is, merge(own)) {
		b.line(2, "%stcp dport %s accept", m, ports)
	}
}

// guestNetworks accepts the tunnels and the node's services in guest networks, which have rules of their own.
func (b *builder) guestNetworks(peer, dir string, networks []sdn.Network) {
	if len(networks) > 0 {
		b.line(2, "%cifname \"%s*\" accept", dir[0], sdn.GatewayDevice)
	}
	for _, n := range networks {
		var peers []span
		for _, a := range n.Peers {
			peers = append(peers, span{a, a})
		}
		for _, m := range addresses(peer, is, merge(peers)) {
			b.line(2, "%sudp dport %d accept", m, cmp.Or(n.Port, sdn.VXLANPort))
		}
	}
}

// management admits administrators and joining nodes. The alias local_network replaces the detected networks.
func (b *builder) management(networks []netip.Prefix) {
	local := b.shared("local_network")
	if len(local) == 0 {
		for _, p := range networks {
			local = append(local, spanOf(p))
		}
	}
	for _, m := range addresses("saddr", is, merge(slices.Concat(local, b.shared("+management")))) {
		b.line(2, "%stcp dport %s accept", m, managementPorts)
	}
}
