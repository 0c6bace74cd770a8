package netconf

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// Notes returns warnings about settings that are valid, but probably not intended.
func (c *Config) Notes(h Host) (notes []string) {
	k, started := &checker{host: h, all: c.Interfaces()}, c.Started()
	for n, i := range k.all {
		notes = slices.Concat(notes, k.deviceNotes(i), i.addressNotes())
		for _, earlier := range k.all[:n] {
			notes = append(notes, sharedAddresses(earlier, i)...)
		}
	}
	for _, i := range started {
		bridge, _ := named(k.all, i.Parent)
		if i.Kind == VLAN && i.Tag != 1 && bridge.VLANAware && len(bridge.Ports) > 0 && !bridge.carries(i.Tag) {
			notes = append(notes, fmt.Sprintf("%s reaches only this node's guests, because the VLAN IDs of %s lack %d",
				i.Name, bridge.Name, i.Tag))
		}
	}
	return notes
}

// EditNotes returns the warnings that an edit of the named interface has added, and those about settings in p that have
// no effect.
func EditNotes(h Host, before, after *Config, name string, p Params) []string {
	old := before.Notes(h)
	notes := slices.DeleteFunc(after.Notes(h), func(note string) bool { return slices.Contains(old, note) })
	i, _ := after.Interface(name)
	for _, s := range [][3]string{
		{"bridge_vids", i.VIDs, "the VLAN IDs have no effect: they apply only to a VLAN-aware bridge"},
		{
			"bond_xmit_hash_policy", i.HashPolicy,
			"the hash policy has no effect: it applies only to the modes 802.3ad, balance-xor and balance-tlb",
		},
		{
			"bond-primary", i.BondPrimary,
			"the primary NIC has no effect: it applies only to the modes active-backup, balance-tlb and balance-alb",
		},
	} {
		if p[s[0]] != "" && s[1] == "" {
			notes = append(notes, s[2])
		}
	}
	return notes
}

func (k *checker) deviceNotes(i Interface) (notes []string) {
	add := func(format string, args ...any) { notes = append(notes, fmt.Sprintf(format, args...)) }
	used := slices.ContainsFunc(k.all, func(upper Interface) bool { return slices.Contains(upper.lower(), i.Name) })
	if i.Kind == Eth && k.host.Links[i.Name] == "" && (used || i.Autostart) {
		add("this node has no NIC %s at present", i.Name)
	}
	if i.Kind != Bond {
		return notes
	}
	if len(i.Ports) == 0 {
		add("the bond %s has no NICs, so it carries no traffic", i.Name)
	}
	for _, other := range k.all {
		if slices.Contains(i.Ports, other.Name) && other.MTU != 0 && other.MTU != k.mtuOf(i) {
			add("the MTU of %s differs from that of its bond %s; give both the same", other.Name, i.Name)
		}
		if other.Kind == VLAN && slices.Contains(i.Ports, other.Parent) {
			add("%s bypasses the bond %s, and fails with %s", other.Name, i.Name, other.Parent)
		}
	}
	return notes
}

// IsHostAddress reports whether the address of p is neither the first nor the last one of an IPv4 subnet.
func IsHostAddress(p netip.Prefix) bool {
	return !p.Addr().Is4() || p.Bits() >= 31 || p.Addr() != p.Masked().Addr() && p.Contains(p.Addr().Next())
}

func (i Interface) addressNotes() (notes []string) {
	add := func(format string, args ...any) { notes = append(notes, fmt.Sprintf(format, args...)) }
	for _, a := range i.Addresses {
		if !IsHostAddress(a) {
			add("%s on %s is the network or broadcast address of its subnet, which some hosts cannot reach",
				a.Addr(), i.Name)
		}
	}
	for _, g := range i.Gateways {
		within := slices.ContainsFunc(i.Addresses, func(a netip.Prefix) bool {
			return a.Contains(g) || a.IsSingleIP() && a.Addr().Is6() == g.Is6()
		})
		switch {
		case g.IsLinkLocalUnicast():
		case !i.Address(g.Is6()).IsValid():
			add("%s has the gateway %s, but no static address", i.Name, g)
		case i.has(g):
			add("the gateway %s is the address of %s itself", g, i.Name)
		case !within:
			add("the gateway %s is outside the subnet of %s", g, i.Name)
		}
	}
	return notes
}

// sharedAddresses ignores an address without a subnet, which a routed bridge shares with the uplink.
func sharedAddresses(a, b Interface) (notes []string) {
	for _, x := range a.Addresses {
		for _, y := range b.Addresses {
			if x.Addr() == y.Addr() && !x.IsSingleIP() && !y.IsSingleIP() && !x.Addr().IsLinkLocalUnicast() {
				notes = append(notes, fmt.Sprintf("%s and %s both have the address %s", a.Name, b.Name, x.Addr()))
			}
		}
	}
	return notes
}

// carries reports whether the VLAN IDs of a bridge include tag. Without any, its ports may have their own.
func (i Interface) carries(tag int) bool {
	return i.VIDs == "" || slices.ContainsFunc(splitList(i.VIDs), func(item string) bool {
		from, to, _ := strings.Cut(item, "-")
		first, _ := strconv.Atoi(from)
		last, _ := strconv.Atoi(cmp.Or(to, from))
		return first <= tag && tag <= last
	})
}
