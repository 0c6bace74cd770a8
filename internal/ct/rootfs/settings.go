package rootfs

import (
	"net"
	"net/netip"
	"regexp"
	"slices"

	"sauh.dev/sauh/internal/core/model"
)

// Settings are the options of a container that take effect inside it, with the values of its configuration file.
type Settings struct {
	// OSType is used only if it is Unmanaged, or if the distribution is not recognized.
	OSType   string
	Hostname string
	// Nameservers and SearchDomains default to the node's.
	Nameservers, SearchDomains []string
	// Timezone is a name such as Europe/Vienna, "host" for the node's, or "" to leave it unchanged.
	Timezone string
	NICs     []NIC
	// TTYs is the number of terminals, and Console says whether /dev/console is one too. Each gets a login prompt.
	TTYs    int
	Console bool
	// Logf reports settings that have no effect. It may be nil.
	Logf func(format string, args ...any)
	// NetworkOnly limits the changes to the NICs and the hostname, for a running container. AlsoResolver adds the DNS
	// servers to them.
	NetworkOnly, AlsoResolver bool
}

// NIC is a network interface. An address family whose value is "" or "manual" is left to the container.
type NIC struct {
	Name          string // inside the container
	IP, Gateway   string // IP is an address in CIDR notation or "dhcp"
	IP6, Gateway6 string // IP6 may also be "auto", for SLAAC
}

// The methods that assign an address.
const (
	static = "static"
	dhcp   = "dhcp"
	slaac  = "auto"
)

// family is the configuration of one address family of a NIC.
type family struct {
	method  string // "" if it is left to the container
	address netip.Prefix
	gateway netip.Addr
}

// offLink reports whether the gateway needs a route of its own.
func (f family) offLink() bool {
	return f.gateway.IsValid() && !f.address.Contains(f.gateway) && !(f.gateway.Is6() && f.gateway.IsLinkLocalUnicast())
}

// netmask is for IPv4.
func (f family) netmask() string { return net.IP(net.CIDRMask(f.address.Bits(), 32)).String() }

// link is a validated NIC.
type link struct {
	name   string
	v4, v6 family
}

// configured reports whether the NIC has an address setting.
func (l link) configured() bool { return l.v4.method != "" || l.v6.method != "" }

var (
	domainName    = regexp.MustCompile(`^[a-zA-Z0-9_][a-zA-Z0-9_.-]{0,254}$`)
	interfaceName = regexp.MustCompile(`^[a-zA-Z0-9_][a-zA-Z0-9_.-]{0,14}$`)
	zoneName      = regexp.MustCompile(`^[a-zA-Z0-9_+-]+(/[a-zA-Z0-9_+-]+){0,3}$`)
)

// maxTTYs is far above Proxmox VE's limit of 6.
const maxTTYs = 64

// links validates all settings, so that no value can add a line or a word to a file, and returns the NICs.
func (s Settings) links() ([]link, error) {
	if s.Hostname != "" && !domainName.MatchString(s.Hostname) {
		return nil, model.Invalidf("hostname", "%q is not a valid DNS name", s.Hostname)
	}
	for _, domain := range s.SearchDomains {
		if !domainName.MatchString(domain) {
			return nil, model.Invalidf("searchdomain", "%q is not a valid DNS name", domain)
		}
	}
	for _, server := range s.Nameservers {
		if a, err := netip.ParseAddr(server); err != nil || a.Zone() != "" && !interfaceName.MatchString(a.Zone()) {
			return nil, model.Invalidf("nameserver", "%q is not an IP address", server)
		}
	}
	if s.Timezone != "" && !zoneName.MatchString(s.Timezone) {
		return nil, unknownZone(s.Timezone)
	}
	if s.TTYs < 0 || s.TTYs > maxTTYs {
		return nil, model.Invalidf("tty", "%d is not a valid number of terminals", s.TTYs)
	}
	var links []link
	for _, n := range s.NICs {
		if !interfaceName.MatchString(n.Name) || n.Name == "lo" ||
			slices.ContainsFunc(links, func(l link) bool { return l.name == n.Name }) {
			return nil, model.Invalidf("net", "%q is not a valid, unique interface name; use one such as eth0", n.Name)
		}
		v4, err := parseFamily(n.IP, n.Gateway, false)
		if err != nil {
			return nil, err
		}
		v6, err := parseFamily(n.IP6, n.Gateway6, true)
		if err != nil {
			return nil, err
		}
		links = append(links, link{n.Name, v4, v6})
	}
	return links, nil
}

// parseFamily ignores the gateway unless the address is static: DHCP and router advertisements provide their own.
func parseFamily(address, gateway string, v6 bool) (f family, err error) {
	switch {
	case address == "" || address == "manual":
		return family{}, nil
	case address == dhcp || address == slaac && v6:
		return family{method: address}, nil
	}
	f.method = static
	if f.address, err = netip.ParsePrefix(address); err != nil || f.address.Addr().Is6() != v6 {
		return f, model.Invalidf("net", "%q is not a valid address; use CIDR notation, such as ip=192.0.2.10/24 or "+
			"ip6=2001:db8::10/64", address)
	}
	if gateway == "" {
		return f, nil
	}
	if f.gateway, err = netip.ParseAddr(gateway); err != nil || f.gateway.Is6() != v6 || f.gateway.Zone() != "" {
		return f, model.Invalidf("net", "%q is not a valid gateway for %s", gateway, address)
	}
	return f, nil
}

func unknownZone(name string) error {
	return model.Invalidf("timezone", "unknown time zone %q; use host, or a name from `timedatectl list-timezones`",
		name)
}
