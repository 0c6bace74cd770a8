package setup

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/netconf"
	"sauh.dev/sauh/internal/host/network"
)

// None turns off the cluster network, the watchdog or the local storage.
const None = "none"

// Options are the flags of `sauh init`.
type Options struct {
	Node string
	// Mgmt is an address that the machine has.
	Mgmt string
	// Cluster is None, an address that the machine has, or ADDRESS/LENGTH to assign to ClusterNIC.
	Cluster, ClusterNIC string
	Bridge              string
	// Watchdog is "auto", None or the path of a device.
	Watchdog string
	// LocalStorage is the directory of the storage "local", or None.
	LocalStorage string
	// NTP are time servers in addition to those that chrony has.
	NTP []string
	// Peers are NAME=ADDRESS pairs for /etc/hosts.
	Peers []string
	// Repository is the address of an APT repository from `make repo`, and RepositoryKey the file of its public key.
	Repository, RepositoryKey string
}

// Defaults returns the options of the last run or, on a new machine, detected ones. Mgmt is "" if none was found.
func (m Machine) Defaults(ctx context.Context) (Options, error) {
	links, err := m.Interfaces(ctx)
	if err != nil {
		return Options{}, err
	}
	var c nodeconfig.Config
	if _, err := m.readConfig(&c); err != nil {
		return Options{}, err
	}
	member, err := m.membership()
	if err != nil {
		return Options{}, err
	}
	if member != nil {
		c.Node, c.Mgmt, c.Cluster = member.Node.Name, member.Node.Mgmt, member.Node.Cluster
	}
	if c.Mgmt != "" {
		c.Bridge = cmp.Or(c.Bridge, defaultBridge)
	} else {
		c.LocalStorage = defaultStorage
	}
	if c.Cluster == c.Mgmt {
		c.Cluster = None
	}
	o := Options{
		Node: cmp.Or(c.Node, strings.ToLower(m.shortHostname())), Mgmt: cmp.Or(c.Mgmt, routedAddress(links)),
		Cluster: cmp.Or(c.Cluster, None), Watchdog: m.chosenWatchdog(), LocalStorage: cmp.Or(c.LocalStorage, None),
	}
	o.Bridge = cmp.Or(c.Bridge, bridgeFor(links, o.Mgmt))
	return o, nil
}

const (
	defaultBridge = "vmbr0"
	// defaultStorage is the path of "local" in Proxmox VE.
	defaultStorage = "/var/lib/vz"
)

// routedAddress returns the first address of the interface with the default route, preferably an IPv4 address.
func routedAddress(links []network.Interface) string {
	for _, ipv4 := range []bool{true, false} {
		for _, l := range links {
			routed := slices.ContainsFunc(l.Gateways, func(g netip.Addr) bool { return g.Is4() == ipv4 })
			at := slices.IndexFunc(l.Addresses, func(a netip.Prefix) bool { return a.Addr().Is4() == ipv4 })
			if routed && at >= 0 {
				return l.Addresses[at].Addr().String()
			}
		}
	}
	return ""
}

// bridgeFor prefers the bridge that already has the management address.
func bridgeFor(links []network.Interface, mgmt string) string {
	addr, _ := netip.ParseAddr(mgmt) // no interface has an invalid address
	if l, _ := interfaceWith(links, addr); l.Kind == netconf.Bridge {
		return l.Name
	}
	return defaultBridge
}

func (m Machine) shortHostname() string {
	name, _, _ := strings.Cut(m.attribute("/proc/sys/kernel/hostname"), ".")
	return name
}

func (m Machine) membership() (*nodeconfig.Membership, error) {
	return nodeconfig.LoadMembership(m.path(nodeconfig.DefaultPaths().Membership()))
}

// readConfig decodes agent.json into v and reports whether the file exists.
func (m Machine) readConfig(v any) (bool, error) {
	name := nodeconfig.DefaultPaths().Config
	text, err := m.read(name)
	if err != nil || text == "" {
		return false, err
	}
	if err := nodeconfig.Unmarshal([]byte(text), v); err != nil {
		return true, fmt.Errorf("%s is invalid: %w; correct or delete it", name, err)
	}
	return true, nil
}

// complete fills in the defaults and validates the options. Afterwards Cluster is never None.
func (p *planner) complete(ctx context.Context) error {
	d, err := p.Defaults(ctx)
	if err != nil {
		return err
	}
	if p.links, err = p.Interfaces(ctx); err != nil {
		return err
	}
	p.Node, p.Mgmt, p.Cluster = cmp.Or(p.Node, d.Node), cmp.Or(p.Mgmt, d.Mgmt), cmp.Or(p.Cluster, d.Cluster)
	p.Watchdog, p.LocalStorage = cmp.Or(p.Watchdog, d.Watchdog), cmp.Or(p.LocalStorage, d.LocalStorage)
	if !p.exists(nodeconfig.DefaultPaths().Config) {
		d.Bridge = bridgeFor(p.links, p.Mgmt)
	}
	p.Bridge = cmp.Or(p.Bridge, d.Bridge)
	if err := p.validate(); err != nil {
		return err
	}
	return p.checkMember(d)
}

var serverName = regexp.MustCompile(`^[0-9A-Za-z:][0-9A-Za-z:.-]*$`)

func (p *planner) validate() error {
	if err := validateName("node", p.Node); err != nil {
		return err
	}
	if p.Mgmt == "" {
		return model.Invalidf("mgmt",
			"this machine has no default route; specify its address on the management network")
	}
	mgmt, err := parseAddress("mgmt", p.Mgmt)
	if err != nil {
		return err
	}
	if p.Mgmt = mgmt.String(); p.Cluster == None {
		p.Cluster = p.Mgmt
	}
	cluster, err := parseAddress("cluster", p.Cluster)
	if err != nil {
		return err
	}
	if p.ClusterNIC != "" && (cluster == mgmt || !strings.Contains(p.Cluster, "/")) {
		return model.Invalidf("cluster-nic", "also specify the address for %s with its prefix length, "+
			"such as --cluster 198.51.100.11/24", p.ClusterNIC)
	}
	if dir := p.LocalStorage; dir != None && !nodeconfig.IsStoragePath(dir) {
		return model.Invalidf("local-storage", "%q is not an absolute path without spaces, such as %s, or none",
			dir, defaultStorage)
	}
	for _, server := range p.NTP {
		if !serverName.MatchString(server) {
			return model.Invalidf("ntp", "%q is not a host name or an IP address", server)
		}
	}
	return nil
}

func validateName(flag, name string) error {
	if model.ValidateNodeName(name) != nil || name == "localhost" {
		return model.Invalidf(flag,
			"%q cannot be a node's name; use at most 63 lowercase letters, digits and '-', such as n1", name)
	}
	return nil
}

// parseAddress accepts and ignores a prefix length.
func parseAddress(flag, text string) (netip.Addr, error) {
	addr, err := netip.ParseAddr(text)
	if prefix, prefixErr := netip.ParsePrefix(text); prefixErr == nil {
		addr, err = prefix.Addr(), nil
	}
	if err != nil || !addr.IsGlobalUnicast() || addr.Zone() != "" || addr.Is4In6() {
		return netip.Addr{}, model.Invalidf(flag,
			"%q is not an IP address that other nodes can reach, such as 192.0.2.11", text)
	}
	return addr, nil
}

// addresses returns the validated addresses.
func (p *planner) addresses() (mgmt, cluster netip.Addr) {
	mgmt, _ = parseAddress("mgmt", p.Mgmt)
	cluster, _ = parseAddress("cluster", p.Cluster)
	return mgmt, cluster
}

// checkMember refuses changes to what the cluster has recorded about this node.
func (p *planner) checkMember(current Options) error {
	member, err := p.membership()
	if member == nil {
		return err
	}
	p.Member = true
	if p.LocalStorage != current.LocalStorage {
		return model.Invalidf("local-storage", "this node is a member of cluster %s; use 'sauh storage add' or "+
			"'sauh storage remove' instead", member.Cluster.Name)
	}
	mgmt, cluster := p.addresses()
	same := func(recorded string, addr netip.Addr) bool {
		a, err := netip.ParseAddr(recorded)
		return err == nil && a == addr
	}
	var flag, value string
	switch n := member.Node; {
	case p.Node != n.Name:
		flag, value = "node", n.Name
	case !same(n.Mgmt, mgmt):
		flag, value = "mgmt", n.Mgmt
	case !same(n.Cluster, cluster):
		flag, value = "cluster", n.Cluster
	default:
		return nil
	}
	return model.Invalidf(flag, "this node is registered in cluster %s with %s; run 'sauh cluster leave' before you "+
		"change its name or addresses", member.Cluster.Name, value)
}

// SuggestNIC returns the interface that has the cluster address, or else the first unused NIC, or "".
func SuggestNIC(links []network.Interface, cluster string) string {
	addr, _ := parseAddress("cluster", cluster) // no interface has an invalid address
	if l, _ := interfaceWith(links, addr); l.Name != "" {
		return l.Name
	}
	for _, l := range links {
		used := func(upper network.Interface) bool {
			return upper.Parent == l.Name || slices.Contains(upper.Ports, l.Name)
		}
		if l.Kind == netconf.Eth && len(l.Addresses) == 0 && !slices.ContainsFunc(links, used) {
			return l.Name
		}
	}
	return ""
}
