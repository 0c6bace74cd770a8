package netconf

import (
	"cmp"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// The kinds of interfaces, named as in Proxmox VE.
const (
	Eth      = "eth"
	Bridge   = "bridge"
	Bond     = "bond"
	VLAN     = "vlan"
	Alias    = "alias"
	Loopback = "loopback"
	// Unknown is a tunnel, an Open vSwitch port or another kind that this package does not edit.
	Unknown = "unknown"
)

// Interface is what all stanzas with one name define.
type Interface struct {
	Name, Kind string
	// File is the sourced file that has a stanza of it, "" if all are in the main file.
	File string
	// Autostart is set by "auto" and by "allow-hotplug".
	Autostart bool
	// Method and Method6 are "static", "manual", "dhcp" and so on; Method6 is "" without IPv6 settings.
	Method, Method6 string
	Addresses       []netip.Prefix
	Gateways        []netip.Addr
	MTU             int // 0 if it is not set
	// Ports are those of a bridge or a bond.
	Ports     []string
	VLANAware bool
	VIDs      string
	// BondMode is the name of the mode, also if the file has its number.
	BondMode, BondPrimary, HashPolicy string
	// Parent and Tag are those of a VLAN.
	Parent            string
	Tag               int
	Comment, Comment6 string
	// Options are the lines that no other field describes.
	Options []string
}

// BondModes returns the kernel's bonding modes in the order of their numbers.
func BondModes() []string {
	return []string{"balance-rr", "active-backup", "balance-xor", "broadcast", "802.3ad", "balance-tlb", "balance-alb"}
}

// Interfaces returns the interfaces in the order of their first stanzas.
func (c *Config) Interfaces() []Interface {
	var out []Interface
	index := map[string]int{}
	for _, s := range c.stanzas() {
		if _, ok := index[s.name]; !ok {
			index[s.name] = len(out)
			out = append(out, Interface{Name: s.name, Autostart: c.startedBefore(s)})
		}
		c.read(s, &out[index[s.name]])
	}
	for i := range out {
		out[i].complete()
	}
	return out
}

// Interface returns the interface with that name.
func (c *Config) Interface(name string) (Interface, bool) { return named(c.Interfaces(), name) }

func named(list []Interface, name string) (Interface, bool) {
	for _, i := range list {
		if i.Name == name {
			return i, true
		}
	}
	return Interface{}, false
}

// startedBefore ignores an "auto" line after the stanza, as ifupdown2 does.
func (c *Config) startedBefore(s stanza) bool {
	return slices.ContainsFunc(c.lines[:s.head], func(l line) bool {
		return l.isAutostart() && (slices.Contains(l.words[1:], s.name) || slices.Contains(l.words[1:], "all"))
	})
}

func (c *Config) read(s stanza, i *Interface) {
	i.File = cmp.Or(i.File, c.lines[s.head].file)
	method, comment := &i.Method, &i.Comment
	if s.family == "inet6" {
		method, comment = &i.Method6, &i.Comment6
	}
	*method = cmp.Or(*method, s.method)
	var texts []string
	for _, l := range c.lines[s.body:s.end] {
		texts = append(texts, strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(l.raw), "#")))
	}
	*comment = cmp.Or(*comment, strings.Join(texts, "\n"))
	for j := s.head + 1; j < s.body; j++ {
		l := c.lines[j]
		if address, ok := c.addressAt(s, j); ok {
			i.Addresses = append(i.Addresses, address)
		} else if !l.blank() && !l.comment() && !i.readOption(l) {
			i.Options = append(i.Options, strings.Join(l.words, " "))
		}
	}
}

// netmaskOf returns the index of the netmask line that belongs to the address in line at, or -1.
func (c *Config) netmaskOf(s stanza, at int) int {
	addresses := c.find(s, "address")
	for _, mask := range c.find(s, "netmask") {
		owner := addresses[0]
		for _, a := range addresses {
			if a < mask {
				owner = a
			}
		}
		if owner == at {
			return mask
		}
	}
	return -1
}

func (c *Config) addressAt(s stanza, at int) (netip.Prefix, bool) {
	l := c.lines[at]
	if l.key() != "address" || len(l.words) < 2 {
		return netip.Prefix{}, false
	}
	if p, err := netip.ParsePrefix(l.words[1]); err == nil {
		return p, true
	}
	addr, err := netip.ParseAddr(l.words[1])
	if err != nil {
		return netip.Prefix{}, false
	}
	bits := addr.BitLen()
	if mask := c.netmaskOf(s, at); mask >= 0 {
		bits = maskBits(c.lines[mask].value())
	}
	p := netip.PrefixFrom(addr, bits)
	return p, p.IsValid()
}

// maskBits reads "24" and "255.255.255.0"; it returns -1 for anything else.
func maskBits(mask string) int {
	if n, err := strconv.Atoi(mask); err == nil {
		return n
	}
	for bits := range 33 {
		if netip.PrefixFrom(netip.MustParseAddr("255.255.255.255"), bits).Masked().Addr().String() == mask {
			return bits
		}
	}
	return -1
}

// readOption reports whether a field describes the option.
func (i *Interface) readOption(l line) bool {
	value := l.value()
	switch key := l.key(); key {
	case "netmask":
	case "gateway":
		gateway, err := netip.ParseAddr(value)
		if err != nil {
			return false
		}
		i.Gateways = append(i.Gateways, gateway)
	case "mtu":
		i.MTU, _ = strconv.Atoi(value)
	case "bridge-ports":
		i.Kind, i.Ports = Bridge, append(i.Ports, portsOf(l)...)
	case "bridge-vlan-aware":
		i.Kind, i.VLANAware = Bridge, value == "yes" || value == "on" || value == "1"
	case "bridge-vids":
		i.VIDs = strings.TrimSpace(i.VIDs + " " + value)
	case "bond-slaves", "bond-ports", "slaves":
		i.Kind, i.Ports = Bond, append(i.Ports, portsOf(l)...)
	case "bond-mode":
		i.BondMode = value
		if n, err := strconv.Atoi(value); err == nil && n >= 0 && n < len(BondModes()) {
			i.BondMode = BondModes()[n]
		}
	case "bond-primary":
		i.BondPrimary = value
	case "bond-xmit-hash-policy":
		i.HashPolicy = value
	case "vlan-raw-device":
		i.Parent = value
	case "vlan-id":
		i.Tag, _ = strconv.Atoi(value)
	default:
		if slices.Contains([]string{"ovs-type", "vxlan-id", "link-type", "vrf-table", "tunnel-mode"}, key) {
			i.Kind = Unknown
		}
		return false
	}
	return true
}

func portsOf(l line) []string {
	return slices.DeleteFunc(slices.Clone(l.words[1:]), func(port string) bool { return port == "none" })
}

// complete derives what follows from the name and the addresses.
func (i *Interface) complete() {
	parent, tag := splitVLAN(i.Name)
	switch {
	case i.Kind != "":
	case i.Method == "loopback" || i.Name == "lo":
		i.Kind = Loopback
	case i.Method == "tunnel" || i.Method == "ppp":
		i.Kind = Unknown
	case strings.Contains(i.Name, ":"):
		i.Kind = Alias
	case i.Parent != "" || parent != "":
		i.Kind, i.Parent, i.Tag = VLAN, cmp.Or(i.Parent, parent), cmp.Or(i.Tag, tag)
	default:
		i.Kind = Eth
	}
	if i.Method == "" || i.Method == "static" || i.Method == "manual" {
		if i.Method = "manual"; i.Address(false).IsValid() {
			i.Method = "static"
		}
	}
	if i.Address(true).IsValid() && (i.Method6 == "" || i.Method6 == "manual") {
		i.Method6 = "static"
	}
}

// splitVLAN reads the names "bond0.20" and "vlan20".
func splitVLAN(name string) (parent string, tag int) {
	number, ok := strings.CutPrefix(name, "vlan")
	if dot := strings.LastIndexByte(name, '.'); dot > 0 {
		parent, number, ok = name[:dot], name[dot+1:], true
	}
	n, err := strconv.ParseUint(number, 10, 31)
	if !ok || err != nil {
		return "", 0
	}
	return parent, int(n)
}

// Address returns the first IPv6 or IPv4 address; it is invalid if there is none.
func (i Interface) Address(six bool) netip.Prefix {
	for _, a := range i.Addresses {
		if a.Addr().Is6() == six {
			return a
		}
	}
	return netip.Prefix{}
}

// Gateway returns the IPv6 or IPv4 gateway; it is invalid if there is none.
func (i Interface) Gateway(six bool) netip.Addr {
	for _, g := range i.Gateways {
		if g.Is6() == six {
			return g
		}
	}
	return netip.Addr{}
}

// Virtual reports whether ifupdown2 creates the device.
func (i Interface) Virtual() bool { return i.Kind == Bridge || i.Kind == Bond || i.Kind == VLAN }

// dynamic reports whether the interface gets an address from the network.
func (i Interface) dynamic() bool { return i.Method == "dhcp" || i.Method6 == "dhcp" }

// lower returns the names of the interfaces that i is built on.
func (i Interface) lower() []string {
	if i.Kind == VLAN {
		return []string{i.Parent}
	}
	if slices.ContainsFunc(i.Ports, func(p string) bool { return p == "regex" || p == "glob" || p == "all" }) {
		return nil // a pattern, which only ifupdown2 can expand
	}
	return i.Ports
}
