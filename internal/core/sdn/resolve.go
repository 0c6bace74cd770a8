package sdn

import (
	"errors"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

const (
	maxVLAN = 4094
	maxVNI  = 1<<24 - 1
	// minMTU is what every IPv4 host accepts, and maxMTU the limit of a NIC's mtu option.
	minMTU = 576
	maxMTU = 65520
	// maxDomain leaves room for a host name within the 253 characters of a DNS name.
	maxDomain = 189
)

var (
	// objectName is Proxmox VE's format for zones and VNets.
	objectName = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9]{1,7}$`)
	// reservedName matches interfaces that are missing from a node's list: the loopback and those of guests.
	reservedName  = regexp.MustCompile(`^(lo|all|default|(tap|veth|ifb)\d+i\d+)$`)
	interfaceName = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9_.-]{0,14}$`)
	domainName    = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?(\.[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?)*$`)
)

const nameRule = "is not a valid name; use 2 to 8 letters and digits, starting with a letter"

// resolver turns the sections into networks. It continues after a problem, so that fixing one reveals no other.
type resolver struct {
	env      Environment
	applied  Applied
	problems []Problem
	unused   []Problem // options without effect
	zones    map[string]Network
	networks []Network
	vnets    []string // including those of zones that are not supported
}

// Resolve returns the networks that the files describe, and why they cannot replace applied. The networks are
// meaningful only if there is no problem. The error is for a file that cannot be parsed.
func Resolve(f Files, applied Applied, w Environment) (Applied, []Problem, error) {
	r := &resolver{env: w, applied: applied, zones: map[string]Network{}}
	if err := r.read(f); err != nil {
		return Applied{}, nil, err
	}
	slices.SortFunc(r.networks, func(a, b Network) int { return strings.Compare(a.Name, b.Name) })
	next := Applied{Networks: r.networks}
	return next, append(r.problems, w.inUse(applied, next)...), nil
}

// WithoutEffect returns the options that are accepted, as in Proxmox VE, but change nothing.
func (f Files) WithoutEffect() []Problem {
	r := &resolver{zones: map[string]Network{}}
	_ = r.read(f) // Resolve reports a syntax error
	return r.unused
}

func (r *resolver) read(f Files) error {
	for k, read := range []func(object){ZoneKind: r.zone, VNetKind: r.vnet, SubnetKind: r.subnet} {
		file, err := f.Sections(Kind(k))
		if err != nil {
			return err
		}
		for i, s := range file.Sections {
			o := object{Section: s, kind: Kind(k), problems: &r.problems, unused: &r.unused}
			if indexOf(file.Sections, s.ID) < i {
				o.invalid(o.kind.String(), "is defined twice; remove or rename one of the two")
				continue
			}
			read(o)
		}
	}
	return nil
}

// CheckFile refuses new problems within the sections of a file that was written by hand. References are checked when
// the files are applied, so that they can be written in any order.
func CheckFile(k Kind, old, next []byte) error {
	if _, err := pveconf.ParseSectionsWithLists(next, []string{RangeKey}); err != nil {
		return err
	}
	local := func(text []byte) []Problem {
		var f Files
		f[k] = string(text)
		// if the old file cannot be parsed, all problems count as new
		_, problems, _ := Resolve(f, Applied{}, Environment{})
		return slices.DeleteFunc(problems, func(p Problem) bool { return !p.Local })
	}
	if p, found := firstNew(local(old), local(next)); found {
		return &model.InvalidError{Param: p.Key, Line: p.Line, Msg: p.Text}
	}
	return nil
}

func (r *resolver) zone(o object) {
	z := Network{Zone: o.ID, Type: ZoneType(o.Type)}
	defer func() { r.zones[o.ID] = z }()
	if !objectName.MatchString(o.ID) {
		o.invalid("zone", "%q %s", o.ID, nameRule)
	}
	switch z.Type {
	case Simple:
		o.allowOnly("nodes mtu ipam dhcp dnszone")
	case VLAN:
		o.allowOnly("nodes mtu ipam bridge dnszone")
		if z.Bridge = o.text("bridge"); !interfaceName.MatchString(z.Bridge) {
			o.invalid("bridge", "a VLAN zone needs the name of the bridge that carries its VLANs, such as vmbr0")
		}
	case VXLAN:
		o.allowOnly("nodes mtu ipam dhcp dnszone peers vxlan-port")
		z.Port = o.number("vxlan-port", 1, 65535)
		for _, peer := range pveconf.SplitList(o.text("peers")) {
			z.Peers = append(z.Peers, o.parseAddress("peers", peer))
		}
		if slices.ContainsFunc(z.Peers, netip.Addr.Is4) && slices.ContainsFunc(z.Peers, netip.Addr.Is6) {
			o.invalid("peers", "mixes IPv4 and IPv6; list the addresses of one family")
		}
	default:
		o.invalid("type", "Sauh has no %s zones; use simple, vlan or vxlan", o.Type)
		z.Type = ""
		return
	}
	z.MTU = o.number("mtu", minMTU, maxMTU)
	z.Nodes = pveconf.SplitList(o.text("nodes"))
	for _, node := range z.Nodes {
		if !slices.Contains(r.env.Hosts, node) {
			o.conflict("nodes", "%s is not a node of this cluster that runs guests; remove it from the list", node)
		}
	}
	if o.has("ipam") && o.text("ipam") != BuiltinIPAM {
		o.invalid("ipam", "Sauh has no external IPAM plugins; use %s", BuiltinIPAM)
	}
	z.DHCP, z.Domain = readDHCP(o)
}

// BuiltinIPAM is Proxmox VE's name for leases in the cluster's own store.
const BuiltinIPAM = "pve"

func readDHCP(o object) (dhcp bool, domain string) {
	dhcp, domain = o.has("dhcp"), strings.ToLower(o.text("dnszone"))
	if dhcp && o.text("dhcp") != "dnsmasq" {
		o.invalid("dhcp", "%q is not a DHCP server; use dnsmasq", o.text("dhcp"))
	}
	switch {
	case !o.has("dnszone"):
	case !domainName.MatchString(domain) || len(domain) > maxDomain:
		o.invalid("dnszone", "%q is not a DNS domain, such as lab.internal", o.text("dnszone"))
	case !dhcp:
		o.noEffect("dnszone", "guests get DNS names only in a simple or vxlan zone with 'dhcp dnsmasq'")
		domain = ""
	}
	return dhcp, domain
}

func (r *resolver) vnet(o object) {
	r.vnets = append(r.vnets, o.ID)
	if o.Type != "vnet" {
		o.invalid("type", "%q is not a section of this file; use vnet", o.Type)
	}
	o.allowOnly("zone tag alias vlanaware " + BindKey)
	r.checkName(o)
	tag := o.number("tag", 1, maxVNI)
	n, known := r.zones[o.text("zone")]
	n.BindAll = o.flag(BindKey)
	n.Unbound = o.has(BindKey) && !n.BindAll
	if n.VLANAware = o.flag("vlanaware"); n.VLANAware && n.Type == VLAN {
		o.noEffect("vlanaware", "Sauh does not nest VLANs; use a vxlan zone, or a VLAN-aware bridge of the nodes")
		n.VLANAware = false
	}
	switch {
	case o.text("zone") == "":
		o.invalid("zone", "is missing; name the VNet's zone")
	case !known:
		o.conflict("zone", "zone %s does not exist; create it first", o.text("zone"))
	case n.Type != "":
		n.Name, n.Tag = o.ID, tag
		r.checkTag(o, n)
		if n.BindAll && !n.DHCP {
			o.conflict(BindKey, "NICs are bound only in a zone with DHCP; remove this option, or set the zone's dhcp")
		}
		r.networks = append(r.networks, n)
	}
}

func (r *resolver) checkName(o object) {
	if !objectName.MatchString(o.ID) {
		o.invalid("vnet", "%q %s", o.ID, nameRule)
	} else if reservedName.MatchString(o.ID) {
		o.invalid("vnet", "%s is reserved for the nodes' own interfaces; choose another name", o.ID)
	}
	for _, zone := range r.zones {
		if zone.Bridge == o.ID {
			o.conflict("vnet", "%s is the bridge of a VLAN zone; choose another name", o.ID)
			break
		}
	}
	if _, ours := r.applied.Network(o.ID); ours {
		return
	}
	if i := slices.IndexFunc(r.env.Interfaces, func(i Interface) bool { return i.Name == o.ID }); i >= 0 {
		o.conflict("vnet", "node %s already has an interface named %s; choose another name",
			r.env.Interfaces[i].Node, o.ID)
	}
}

func (r *resolver) checkTag(o object, n Network) {
	switch {
	case n.Type == Simple && o.has("tag"):
		o.conflict("tag", "a VNet in a simple zone has no tag; remove it, or use a vlan or vxlan zone")
	case n.Type != Simple && !o.has("tag"):
		o.conflict("tag", "is missing; a VNet in a %s zone needs one", n.Type)
	case n.Type == VLAN && n.Tag > maxVLAN:
		o.conflict("tag", "%d is not a VLAN ID; use 1 to %d", n.Tag, maxVLAN)
	case n.Tag != 0:
		for _, other := range r.networks {
			if other.Type == n.Type && other.Bridge == n.Bridge && other.Tag == n.Tag {
				o.conflict("tag", "%d is already used by VNet %s; choose another tag", n.Tag, other.Name)
			}
		}
	}
}

func (r *resolver) subnet(o object) {
	if o.Type != "subnet" {
		o.invalid("type", "%q is not a section of this file; use subnet", o.Type)
	}
	o.allowOnly("vnet gateway snat " + AllowKey + " " + RangeKey + " dhcp-dns-server dnszoneprefix")
	zone, prefix := ParseSubnetID(o.ID)
	if !prefix.IsValid() {
		o.invalid("subnet", "%q does not name a subnet; for 192.0.2.0/24, use ZONE-192.0.2.0-24", o.ID)
		return
	}
	prefix = prefix.Masked() // Proxmox VE accepts host bits, and keeps them in the ID
	if err := checkPrefix(prefix); err != nil {
		o.invalid("subnet", "%v", err)
		return
	}
	s, vnet := readSubnet(o, prefix), o.text("vnet")
	i := slices.IndexFunc(r.networks, func(n Network) bool { return n.Name == vnet })
	switch {
	case vnet == "":
		o.invalid("vnet", "is missing; name the subnet's VNet")
	case !slices.Contains(r.vnets, vnet):
		o.conflict("vnet", "VNet %s does not exist; create it first", vnet)
	case i < 0: // its zone has a problem
	case r.networks[i].Zone != zone:
		o.conflict("vnet",
			"VNet %s is in zone %s, but the subnet is in zone %s; delete the subnet, and create it again",
			vnet, r.networks[i].Zone, zone)
	case r.networks[i].VLANAware:
		o.conflict("vnet", "VNet %s is VLAN-aware, and so cannot have subnets; use one or the other", vnet)
	default:
		r.checkOverlap(o, r.networks[i], prefix)
		r.networks[i].Subnets = append(r.networks[i].Subnets, inEffect(o, r.networks[i], s))
	}
}

// inEffect returns a subnet without the options that have no effect in its network, and reports those.
func inEffect(o object, n Network, s Subnet) Subnet {
	var noDHCP, noNAT string
	switch {
	case n.Type == VLAN:
		noDHCP = "the nodes are not the gateway in a VLAN zone; use the VLAN's router"
		noNAT = noDHCP
	case s.Prefix.Addr().Is6():
		noDHCP = "Sauh has no gateway, DHCP or NAT for IPv6; let a router provide them"
		noNAT = noDHCP
		o.noEffect("gateway", "%s", noDHCP)
	case !s.Gateway.IsValid():
		noDHCP = "the subnet has no gateway; set one, such as " + s.Prefix.Addr().Next().String()
		noNAT = noDHCP
	case !n.DHCP:
		noDHCP = "zone " + n.Zone + " has no DHCP; set its option dhcp to dnsmasq"
	}
	if noDHCP != "" {
		o.noEffect(RangeKey, "%s", noDHCP)
		o.noEffect("dhcp-dns-server", "%s", noDHCP)
		s.Ranges, s.DNSServer = nil, netip.Addr{}
	}
	if noNAT != "" && s.SNAT {
		o.noEffect("snat", "%s", noNAT)
		s.SNAT, s.Allow = false, nil
	}
	if s.Gateway.Is6() {
		s.Gateway = netip.Addr{}
	}
	o.noEffect("dnszoneprefix", "all subnets of a VNet share one DNS domain; set dnszone on the zone")
	return s
}

func (r *resolver) checkOverlap(o object, n Network, prefix netip.Prefix) {
	for _, other := range r.networks {
		for _, s := range other.Subnets {
			if s.Prefix.Overlaps(prefix) {
				o.conflict("subnet", "%s overlaps %s of network %s; choose another subnet", prefix, s.Prefix,
					other.Name)
			}
		}
	}
	// A VLAN is a physical network, in which a node may well have an address.
	if i, network, found := r.env.overlap(prefix, r.applied); found && n.Type != VLAN {
		what := "a network of node " + i.Node
		if i.Node == "" {
			what = "where the nodes reach storage, a fence device or a tunnel's peer"
		}
		o.conflict("subnet", "%s overlaps %s, %s; choose another subnet", prefix, network, what)
	}
}

func checkPrefix(p netip.Prefix) error {
	reserved := strings.Fields("0.0.0.0/8 127.0.0.0/8 169.254.0.0/16 224.0.0.0/3 ::/8 fe80::/10 ff00::/8")
	special := slices.ContainsFunc(reserved, func(s string) bool { return netip.MustParsePrefix(s).Overlaps(p) })
	if special {
		return errors.New(p.String() + " has reserved addresses; use a private subnet, such as 10.100.0.0/24")
	}
	return nil
}

func readSubnet(o object, prefix netip.Prefix) Subnet {
	s := Subnet{
		Prefix: prefix, Gateway: o.addressFor("gateway", prefix), SNAT: o.flag("snat"),
		DNSServer: o.addressFor("dhcp-dns-server", prefix),
	}
	if s.Gateway.IsValid() && !isHost(prefix, s.Gateway) {
		o.invalid("gateway", "%s is not a host address of %s; choose one inside the subnet", s.Gateway, prefix)
	}
	for _, text := range pveconf.SplitList(o.text(AllowKey)) {
		allowed, err := ParseSource(text)
		if err != nil {
			o.invalid(AllowKey, "%v", err)
		}
		s.Allow = append(s.Allow, allowed)
	}
	if o.has(AllowKey) && !s.SNAT {
		o.invalid(AllowKey, "applies only to NAT; set snat, or remove this option")
	}
	for _, text := range SettingsOf(o.Section)[RangeKey] {
		if r, err := s.parseRange(text); err != nil {
			o.invalid(RangeKey, "%v", err)
		} else {
			s.Ranges = append(s.Ranges, r)
		}
	}
	return s
}

// ParseSource reads an IPv4 address or subnet.
func ParseSource(text string) (netip.Prefix, error) {
	cidr := text
	if !strings.Contains(text, "/") {
		cidr += "/32"
	}
	p, err := netip.ParsePrefix(cidr)
	if err != nil || !p.Addr().Is4() {
		return netip.Prefix{}, model.Errorf(model.ErrInvalid,
			"%q is not an IPv4 address or subnet, such as 192.0.2.0/24", text)
	}
	return p.Masked(), nil
}

// ParseRange reads a value of [RangeKey].
func ParseRange(text string) (Range, error) {
	var r Range
	parts := strings.Split(text, ",")
	for _, part := range parts {
		switch key, value, _ := strings.Cut(strings.TrimSpace(part), "="); key {
		case "start-address":
			r.Start, _ = netip.ParseAddr(value) // checked below
		case "end-address":
			r.End, _ = netip.ParseAddr(value)
		}
	}
	if len(parts) != 2 || !r.Start.IsValid() || !r.End.IsValid() {
		return r, model.Errorf(model.ErrInvalid, "%q is not a range; use start-address=ADDRESS,end-address=ADDRESS",
			text)
	}
	return r, nil
}

func (s Subnet) parseRange(text string) (Range, error) {
	r, err := ParseRange(text)
	name := r.Start.String() + "-" + r.End.String()
	switch {
	case err != nil:
		return r, err
	case !s.Prefix.Contains(r.Start) || !s.Prefix.Contains(r.End): // the first and last address are never leased
		return r, errors.New(name + " is not within the host addresses of " + s.Prefix.String() + "; use at most " +
			s.Prefix.Addr().Next().String() + "-" + broadcastOf(s.Prefix).Prev().String())
	case r.End.Less(r.Start):
		return r, errors.New(name + " ends before it starts; swap the addresses")
	case slices.ContainsFunc(s.Ranges, func(q Range) bool { return !r.End.Less(q.Start) && !q.End.Less(r.Start) }):
		return r, errors.New(name + " overlaps another range; merge the two")
	}
	return r, nil
}

// isHost reports whether a is in p, and neither its first nor its last address.
func isHost(p netip.Prefix, a netip.Addr) bool {
	return p.Contains(a) && p.Contains(a.Next()) && a != p.Addr()
}

func broadcastOf(p netip.Prefix) netip.Addr {
	b := p.Addr().AsSlice()
	for bit := p.Bits(); bit < 8*len(b); bit++ {
		b[bit/8] |= 0x80 >> (bit % 8)
	}
	a, _ := netip.AddrFromSlice(b) // it has the length of an address
	return a
}
