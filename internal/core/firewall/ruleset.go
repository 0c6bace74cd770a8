package firewall

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// Table is the name of Sauh's tables for guests.
const Table = "sauh"

// Tracking is where a node's kernel tracks connections.
type Tracking int

const (
	// InBridge: the kernel tracks connections in bridges (nf_conntrack_bridge).
	InBridge Tracking = iota
	// ByMark: the kernel tracks them only in the IP stack. A second table marks the packets there, which requires
	// br_netfilter on the guests' bridges.
	ByMark
)

// Guest is a guest whose NICs may need filtering.
type Guest struct {
	VMID model.VMID
	// File is its firewall file. If it is unknown (nil), no new connection passes.
	File *File
	NICs []NIC
	// Arrived is set if the guest recently migrated from another node, so that this node has not tracked its open
	// connections.
	Arrived bool
}

// ArrivalPeriod is how long a guest counts as [Guest.Arrived].
const ArrivalPeriod = 10 * time.Minute

// NIC is a guest's NIC with firewall=1.
type NIC struct {
	Name, Tap, Bridge string // "net0", "tap100i0", "vmbr0"
	MAC               string
	Tagged            bool // in a VLAN
	ID                NICID
	// IP and IP6 are a container's static addresses, which ipfilter allows. They may be zero.
	IP, IP6 netip.Addr
}

// Filtered returns the guests with at least one filtered NIC, and none if the cluster's firewall is off.
func Filtered(cluster *File, guests []Guest) []Guest {
	if cluster.Options["enable"] != "1" {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(guests), func(g Guest) bool {
		return len(g.NICs) == 0 || g.File != nil && g.File.Options["enable"] != "1"
	})
}

// Ruleset returns the input for `nft -f` that atomically replaces Sauh's tables and touches no others. The files must
// have passed [Check].
func Ruleset(cluster *File, guests []Guest, t Tracking) string {
	b := newBuilder(cluster, t)
	for _, family := range []string{"bridge", "inet"} {
		b.line(0, "table %s %s", family, Table)
		b.line(0, "delete table %s %s", family, Table)
	}
	guests = Filtered(cluster, guests)
	if len(guests) == 0 {
		return b.String()
	}
	slices.SortFunc(guests, func(a, b Guest) int { return cmp.Compare(a.VMID, b.VMID) })
	if t == ByMark {
		b.marks(guests)
	}
	b.line(0, "table bridge %s {", Table)
	var rules []Rule
	for _, g := range guests {
		if g.File != nil {
			rules = append(rules, g.File.Rules...)
		}
	}
	b.groups(rules)
	b.idMap(guests)
	b.established()
	for _, g := range guests {
		for _, c := range g.NICs {
			b.nic(g, c)
		}
	}
	b.zones(guests)
	// A guest's outgoing packets are filtered once, where they enter the bridge, and its incoming packets where they
	// leave it.
	b.hook("from-guests", "prerouting", 10, "iifname "+dispatch(guests, "out"))
	b.hook("accepted-from-guests", "prerouting", 11, "iifname "+dispatch(guests, "out-claim"))
	b.hook("to-guests", "postrouting", 10, "oifname "+dispatch(guests, "in"))
	b.hook("accepted-to-guests", "postrouting", 11, "oifname "+dispatch(guests, "in-claim"))
	b.line(0, "}")
	return b.String()
}

// dispatch returns a verdict map from each tap to its chain with the given suffix.
func dispatch(guests []Guest, suffix string) string {
	var jumps []string
	for _, g := range guests {
		for _, c := range g.NICs {
			jumps = append(jumps, fmt.Sprintf("%q : jump %s-%s", c.Tap, c.Tap, suffix))
		}
	}
	return "vmap { " + strings.Join(jumps, ", ") + " }"
}

type builder struct {
	strings.Builder
	tracking Tracking
	cluster  *File
	limit    rateLimit
	found    map[reference][]span
	// onNode is set for the node's own table, in which a rule's interface is one of the node, and REJECT can reply.
	onNode bool
}

func newBuilder(cluster *File, t Tracking) *builder {
	b := &builder{tracking: t, cluster: cluster, found: map[reference][]span{}}
	b.limit, _ = parseRateLimit(cluster.Options["log_ratelimit"])
	return b
}

func (b *builder) line(depth int, format string, args ...any) {
	b.WriteString(strings.Repeat("\t", depth))
	fmt.Fprintf(b, format, args...)
	b.WriteString("\n")
}

func (b *builder) chain(name string, body func()) {
	b.line(1, "chain %s {", name)
	body()
	b.line(1, "}")
}

// groups writes a pair of chains for each group that is used.
func (b *builder) groups(rules []Rule) {
	used := map[string]bool{}
	for _, r := range rules {
		if r.Type == "group" && !r.Disabled {
			used[strings.ToLower(r.Action)] = true
		}
	}
	for _, g := range b.cluster.Groups {
		if !used[strings.ToLower(g.Name)] {
			continue
		}
		for _, dir := range []string{"in", "out"} {
			b.chain(groupChain(g.Name, dir), func() {
				b.rules(names{b.cluster, nil, b.found}, g.Rules, dir, "", "group "+g.Name)
			})
		}
	}
}

func groupChain(name, dir string) string { return "group-" + strings.ToLower(name) + "-" + dir }

// nic writes a NIC's two chains, for incoming and outgoing packets.
func (b *builder) nic(g Guest, c NIC) {
	f := g.File
	if f == nil {
		f = &File{Options: map[string]string{"policy_out": Drop}}
	}
	owner := "guest " + g.VMID.String() + " " + c.Name
	own := names{b.cluster, f, b.found}
	b.chain(c.Tap+"-in", func() {
		b.line(2, "meta protocol { 8021q, 8021ad } drop") // a second VLAN tag would hide the packet from the rules
		b.line(2, "meta protocol != { ip, ip6 } accept")
		b.connections(c.ID, "in", g.Arrived)
		b.blacklist()
		b.essentials(f, "in")
		b.rules(own, f.Rules, "in", c.Name, owner)
		b.policy(cmp.Or(f.Options["policy_in"], Drop), f.Options["log_level_in"], owner, "in")
	})
	b.chain(c.Tap+"-out", func() {
		b.antiSpoofing(own, c)
		b.line(2, "meta protocol { 8021q, 8021ad } drop")
		b.line(2, "meta protocol != { ip, ip6 } accept")
		b.connections(c.ID, "out", g.Arrived)
		b.essentials(f, "out")
		b.rules(own, f.Rules, "out", c.Name, owner)
		b.policy(cmp.Or(f.Options["policy_out"], Accept), f.Options["log_level_out"], owner, "out")
	})
	if spans, filtered := ownAddresses(own, c); filtered {
		b.advertisements(c, spans)
	}
	b.claim(c, "in")
	b.claim(c, "out")
}

// antiSpoofing keeps a guest from sending with addresses that are not its own.
func (b *builder) antiSpoofing(own names, c NIC) {
	f := own.guest
	if mac := strings.ToLower(c.MAC); mac != "" && f.Options["macfilter"] != "0" {
		if b.cluster.Options["ebtables"] == "0" {
			b.line(2, "meta protocol { ip, ip6 } ether saddr != %s drop", mac)
		} else {
			b.line(2, "ether saddr != %s drop", mac)
			b.line(2, "meta protocol arp arp saddr ether != %s drop", mac)
		}
	}
	if f.Options["radv"] != "1" {
		b.line(2, "meta protocol ip6 icmpv6 type nd-router-advert drop")
	}
	spans, filtered := ownAddresses(own, c)
	if !filtered {
		return
	}
	if f.Options["dhcp"] != "0" {
		b.line(2, "ip saddr 0.0.0.0 udp sport 68 udp dport 67 accept")
	}
	// ARP probes have no sender address
	arpSenders := append(spans, span{netip.IPv4Unspecified(), netip.IPv4Unspecified()})
	for _, m := range addresses("saddr", isNot, merge(arpSenders)) {
		if m.family == 4 && b.cluster.Options["ebtables"] != "0" {
			b.line(2, "meta protocol arp arp saddr ip != %sdrop", strings.TrimPrefix(m.text, "ip saddr != "))
		}
	}
	matches := addresses("saddr", isNot, merge(spans))
	for _, family := range []int{4, 6} {
		m := match{family: family} // the NIC has no address in this family
		if i := slices.IndexFunc(matches, func(m match) bool { return m.family == family }); i >= 0 {
			m = matches[i]
		}
		b.line(2, "%sdrop", m)
	}
	b.line(2, "meta protocol ip6 icmpv6 type nd-neighbor-advert jump %s-advert", c.Tap)
}

// ownAddresses returns the addresses that a NIC may use, if ipfilter applies to it.
func ownAddresses(own names, c NIC) (spans []span, filtered bool) {
	set := "ipfilter-" + c.Name
	if own.guest.Set(set) >= 0 {
		spans, _ = own.resolve("source", "+guest/"+set)
	} else if own.guest.Options["ipfilter"] != "1" {
		return nil, false
	}
	spans = without(spans, spanOf(netip.MustParsePrefix("fe80::/10")))
	if a, ok := linkLocal(c.MAC); ok {
		spans = append(spans, span{a, a})
	}
	for _, a := range []netip.Addr{c.IP, c.IP6} {
		if a.IsValid() {
			spans = append(spans, span{a, a})
		}
	}
	return spans, true
}

// advertisements writes the chain that drops IPv6 neighbor advertisements for addresses other than the NIC's own.
func (b *builder) advertisements(c NIC, own []span) {
	const target = "@th,64,128" // the advertised address
	b.chain(c.Tap+"-advert", func() {
		for _, s := range merge(own) {
			if s.v6() {
				b.line(2, "%s >= 0x%x %s <= 0x%x return", target, s.first.AsSlice(), target, s.last.AsSlice())
			}
		}
		b.line(2, "drop")
	})
}

// linkLocal returns the IPv6 link-local address derived from a MAC address.
func linkLocal(mac string) (netip.Addr, bool) {
	out := [16]byte{0: 0xfe, 1: 0x80, 11: 0xff, 12: 0xfe}
	parts := strings.Split(mac, ":")
	if len(parts) != 6 {
		return netip.Addr{}, false
	}
	for i, at := range []int{8, 9, 10, 13, 14, 15} {
		n, err := strconv.ParseUint(parts[i], 16, 8)
		if err != nil {
			return netip.Addr{}, false
		}
		out[at] = byte(n)
	}
	out[8] ^= 2
	return netip.AddrFrom16(out), true
}

// essentials accepts the traffic that a guest needs for basic connectivity.
func (b *builder) essentials(f *File, dir string) {
	if f.Options["dhcp"] != "0" {
		from, to := 67, 68
		from6, to6 := 547, 546
		if dir == "out" {
			from, to, from6, to6 = to, from, to6, from6
		}
		b.line(2, "meta protocol ip udp sport %d udp dport %d accept", from, to)
		b.line(2, "meta protocol ip6 udp sport %d udp dport %d accept", from6, to6)
	}
	if f.Options["ndp"] != "0" { // a guest's own router advertisements were filtered earlier
		b.line(2, "meta protocol ip6 icmpv6 type { nd-router-solicit, nd-router-advert, nd-neighbor-solicit, "+
			"nd-neighbor-advert } accept")
		// IPv6 neighbor discovery uses multicast, which bridges forward only to group members, so MLD reports and
		// queries must pass.
		groups := "mld-listener-report, mld-listener-reduction, mld2-listener-report"
		if dir == "in" { // the reports of neighbors would otherwise fill the log
			groups = "mld-listener-query, " + groups
		}
		b.line(2, "meta protocol ip6 icmpv6 type { %s } accept", groups)
	}
}

// shared returns the addresses of an alias or IP set of the cluster, and none if it does not exist.
func (b *builder) shared(name string) []span {
	spans, _ := names{b.cluster, nil, b.found}.resolve("source", name)
	return spans
}

func (b *builder) blacklist() {
	for _, m := range addresses("saddr", is, b.shared("+blacklist")) {
		b.line(2, "%sdrop", m)
	}
}

func (b *builder) verdict(action string) string {
	if action == Reject && !b.onNode {
		return "drop"
	}
	return strings.ToLower(action)
}

func (b *builder) policy(action, level, owner, dir string) {
	if action != Accept {
		b.log("", level, owner, dir, "policy "+action)
	}
	b.line(2, "%s", b.verdict(action))
}

// rules writes the rules of one direction. nic is the guest NIC that they must apply to, and "" for a group or a node.
func (b *builder) rules(n names, rules []Rule, dir, nic, owner string) {
	for _, r := range rules {
		if r.Disabled || !b.onNode && r.Iface != "" && r.Iface != nic {
			continue
		}
		iface := ""
		if b.onNode && r.Iface != "" {
			iface = fmt.Sprintf("%cifname %q ", dir[0], r.Iface)
		}
		switch r.Type {
		case "group":
			b.line(2, "%sjump %s", iface, groupChain(r.Action, dir))
		case dir:
			for _, m := range matches(n, r) {
				b.log(iface+m, r.Log, owner, dir, r.Action)
				b.line(2, "%s%s%s", iface, m, b.verdict(r.Action))
			}
		}
	}
}
