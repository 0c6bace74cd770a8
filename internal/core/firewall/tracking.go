package firewall

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// The kernel tracks a packet once, before the bridge knows its destination. So a connection between two guests has one
// conntrack entry, and anyone on the bridge can create an entry with any addresses. A NIC therefore trusts an entry
// only after its own rules have accepted the connection. The NIC then claims the connection by writing its ID into the
// entry's mark, which has one field for the NIC at each end. See DESIGN.md.

// NICID identifies a filtered NIC in connection marks. It must be unique on the node, and no entry may carry it when a
// NIC gets it.
type NICID uint16

// The range of IDs. It leaves out the small marks that other software tends to use.
const (
	FirstNICID NICID = 0x0100
	LastNICID  NICID = idMask - 1
	// routed stands for the receiver of a connection that the node's IP stack passed to a bridge, with [ByMark].
	routed NICID = idMask
)

const (
	idBits = 14
	idMask = 1<<idBits - 1
	// bridgedZone is the conntrack zone of traffic that passes through a bridge. Traffic to, from or routed by the node
	// stays in the default zone, where the node's firewall and NAT expect it.
	bridgedZone = 8006
)

// With [ByMark], a packet's mark carries the mark of its connection between the two tables, with these flags.
const (
	known     = 0x10000000 // established or related
	invalid   = 0x20000000
	claimable = 0x40000000 // new or established; an ICMP error must not claim the connection that it quotes
	reply     = 0x80000000
	flags     = known | invalid | claimable | reply

	// Before a packet is tracked, two otherwise impossible combinations encode its destination.
	bridged     = reply
	guestToNode = reply | invalid
)

// end is one end of a connection, given as the bit position of its field in the mark.
type end uint

const (
	initiator end = 0
	responder end = idBits
)

func (e end) mask() uint32          { return idMask << e }
func (e end) value(id NICID) uint32 { return uint32(id) << e }

// Mark is a pattern for connection marks.
type Mark struct{ Value, Mask uint32 }

// Marks returns the patterns of the connections that belong to the NIC.
func (id NICID) Marks() []Mark {
	return []Mark{{initiator.value(id), initiator.mask()}, {responder.value(id), responder.mask()}}
}

// direction is the direction of a packet in its connection, and the end of the connection at which the NIC then is.
type direction struct {
	name string
	flag uint32
	end  end
}

// directions returns both directions for packets that go "in" to a guest or come "out" of it.
func directions(dir string) []direction {
	if dir == "out" {
		return []direction{{"original", 0, initiator}, {"reply", reply, responder}}
	}
	return []direction{{"original", 0, responder}, {"reply", reply, initiator}}
}

// connections accepts packets of the NIC's own connections, and drops those that cannot belong to any.
func (b *builder) connections(id NICID, dir string, arrived bool) {
	if arrived {
		// The other node accepted the connection. Here, the NIC claims it with its next packet.
		b.line(2, "tcp flags & syn == 0 accept")
	}
	if b.tracking == InBridge {
		b.line(2, "ct state invalid drop")
		for _, d := range directions(dir) {
			b.line(2, "ct state established,related ct direction %s ct mark & 0x%08x == 0x%08x jump established",
				d.name, d.end.mask(), d.end.value(id))
		}
		return
	}
	b.line(2, "meta mark & 0x%08x != 0 drop", invalid)
	owned := func(d direction, id NICID) {
		b.line(2, "meta mark & 0x%08x == 0x%08x jump established",
			known|reply|d.end.mask(), known|d.flag|d.end.value(id))
	}
	for _, d := range directions(dir) {
		owned(d, id)
		if dir == "out" && d.end == responder {
			owned(d, routed)
		}
	}
}

// established writes the chain for packets of a NIC's own connections.
func (b *builder) established() {
	b.chain("established", func() {
		// The rules decide on every request to connect, even if it matches an entry that a stray packet has created.
		b.line(2, "tcp flags & (syn | ack) == syn return")
		b.line(2, "accept")
	})
}

// claim writes the chain that records a NIC in the connections of the packets that its rules have accepted.
func (b *builder) claim(c NIC, dir string) {
	b.chain(c.Tap+"-"+dir+"-claim", func() {
		for _, d := range directions(dir) {
			set := fmt.Sprintf("& 0x%08x | 0x%08x", ^d.end.mask(), d.end.value(c.ID))
			mark, match := "ct mark", "ct state new,established ct direction "+d.name
			if b.tracking != InBridge {
				mark, match = "meta mark", fmt.Sprintf("meta mark & 0x%08x == 0x%08x",
					uint32(claimable|reply), claimable|d.flag)
			}
			if dir == "out" || c.MAC == "" {
				b.line(2, "%s %s set %[2]s %s", match, mark, set)
				continue
			}
			// A bridge floods a packet for an unknown address to all NICs. They must not take the connection from its
			// owner.
			b.line(2, "ether daddr %s %s %s set %[3]s %s", strings.ToLower(c.MAC), match, mark, set)
			b.line(2, "%s & 0x%08x == 0 %s %[1]s set %[1]s %[4]s", mark, d.end.mask(), match, set)
		}
	})
}

// hook writes a base chain.
func (b *builder) hook(name, hook string, priority int, rules ...string) {
	b.chain(name, func() {
		b.line(2, "type filter hook %s priority %d; policy accept;", hook, priority)
		for _, r := range rules {
			b.line(2, "%s", r)
		}
	})
}

func flagged(with uint32) string {
	return fmt.Sprintf("meta mark & 0x%08x == 0x%08x", uint32(flags), with)
}

const throughBridge = "meta protocol { ip, ip6 } meta pkttype != host"

// zones writes the chains of a bridge table that keep bridged traffic out of the node's conntrack zone.
func (b *builder) zones(guests []Guest) {
	if b.tracking == InBridge {
		b.hook("zone", "prerouting", -300, fmt.Sprintf("%s ct zone set %d", throughBridge, bridgedZone))
		// The kernel does not track a malformed packet, and leaves the zone's placeholder entry on it.
		b.hook("malformed", "prerouting", -190, fmt.Sprintf("ct zone %d ct protocol 0 drop", bridgedZone))
		return
	}
	rules := []string{fmt.Sprintf("%s meta mark set meta mark | 0x%08x", throughBridge, uint32(bridged))}
	if taps := quoted(guests, func(c NIC) string { return c.Tap }); len(taps) > 0 {
		rules = append(rules, fmt.Sprintf("iifname %s meta protocol { ip, ip6 } meta pkttype host meta mark set 0x%08x",
			braces(taps), uint32(guestToNode)))
	}
	b.hook("zone", "prerouting", -300, rules...)
	b.hook("zoned", "prerouting", 5,
		fmt.Sprintf("%s meta mark set meta mark & 0x%08x", flagged(bridged), ^uint32(flags)))
}

// zoneByMark writes the chain of an inet table that completes [builder.zones] with [ByMark].
func (b *builder) zoneByMark() {
	b.hook("zone", "prerouting", -300, fmt.Sprintf("%s ct zone set %d", flagged(bridged), bridgedZone))
}

// marks writes the table that, with [ByMark], copies a connection's state and mark to its packets before the guests'
// rules see them, and copies the mark back afterwards.
func (b *builder) marks(guests []Guest) {
	bridges := braces(quoted(guests, func(c NIC) string { return c.Bridge }))
	add := func(match string, flag uint32) string {
		return fmt.Sprintf("%s meta mark set meta mark | 0x%08x", match, flag)
	}
	b.line(0, "table inet %s {", Table)
	b.chain("load", func() {
		b.line(2, "meta mark set 0")
		b.line(2, "%s return", add("ct state invalid", invalid))
		b.line(2, "ct state untracked return")
		b.line(2, "meta mark set ct mark & 0x%08x", ^uint32(flags))
		b.line(2, "%s", add("ct state established,related", known))
		b.line(2, "%s", add("ct direction reply", reply))
	})
	b.chain("load-claimable", func() {
		b.line(2, "jump load")
		b.line(2, "%s", add("ct state new,established", claimable))
	})
	b.chain("store", func() {
		b.line(2, "meta mark & 0x%08x != 0 ct mark set meta mark & 0x%08x", claimable, ^uint32(flags))
		b.line(2, "meta mark set 0")
	})
	b.zoneByMark()
	b.hook("prerouting", "prerouting", -150,
		fmt.Sprintf("iifname %s meta mark & 0x%08x != 0 jump load-claimable", bridges, uint32(bridged)))
	store := fmt.Sprintf("meta mark & 0x%08x != 0 jump store", uint32(flags))
	b.hook("input", "input", -150, "iifname "+bridges+" "+store)
	// A packet that the node's IP stack sends to a bridge does not come back to this table, so its NIC cannot claim it.
	b.hook("postrouting", "postrouting", -150,
		fmt.Sprintf("meta mark & 0x%08x != 0 jump store", claimable),
		fmt.Sprintf("oifname %s ct zone 0 ct state new ct mark & 0x%08x == 0 ct mark set ct mark | 0x%08x",
			bridges, responder.mask(), responder.value(routed)),
		"oifname "+bridges+" jump load")
	b.line(0, "}")
}

// quoted returns the distinct values that the guests' NICs have in a field, sorted and quoted.
func quoted(guests []Guest, field func(NIC) string) (out []string) {
	for _, g := range guests {
		for _, c := range g.NICs {
			out = append(out, strconv.Quote(field(c)))
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// IDMap is the name of the map in the bridge table that lists the NICs' IDs. No rule uses it. It lets a restarted agent
// (Sauh's per-node daemon) keep the IDs, and with them the connections.
const IDMap = "nics"

// Identity distinguishes a NIC from an earlier one with the same tap.
func (c NIC) Identity() string { return c.Tap + " " + strings.ToLower(c.MAC) }

func (b *builder) idMap(guests []Guest) {
	b.line(1, "map %s {", IDMap)
	b.line(2, "type ifname : mark")
	b.line(2, "elements = {")
	for _, g := range guests {
		for _, c := range g.NICs {
			b.line(3, "%q comment %q : 0x%08x,", c.Tap, c.Identity(), uint32(c.ID))
		}
	}
	b.line(2, "}")
	b.line(1, "}")
}

var idElement = regexp.MustCompile(`comment "([^"]*)" : 0x([0-9a-f]{8})`)

// ParseIDs returns the IDs in nft's listing of [IDMap], by [NIC.Identity].
func ParseIDs(listing string) map[string]NICID {
	ids := map[string]NICID{}
	for _, m := range idElement.FindAllStringSubmatch(listing, -1) {
		if id, err := strconv.ParseUint(m[2], 16, idBits); err == nil {
			ids[m[1]] = NICID(id)
		}
	}
	return ids
}
