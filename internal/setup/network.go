package setup

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/netconf"
	"sauh.dev/sauh/internal/host/ifupdown"
	"sauh.dev/sauh/internal/host/network"
)

// Network changes the kernel's interfaces. ifupdown.System implements it.
type Network interface {
	Check(ctx context.Context, c *netconf.Config) error
	Reload(ctx context.Context, from, to *netconf.Config, h netconf.Host) (warnings []string, err error)
}

const interfacesFile = "/etc/network/interfaces"

// interfaceWith returns the interface that has addr, and the address with its prefix length. The name is "" if none has
// it.
func interfaceWith(links []network.Interface, addr netip.Addr) (network.Interface, netip.Prefix) {
	for _, l := range links {
		if at := indexOf(l.Addresses, addr); at >= 0 {
			return l, l.Addresses[at]
		}
	}
	return network.Interface{}, netip.Prefix{}
}

func indexOf(addresses []netip.Prefix, addr netip.Addr) int {
	return slices.IndexFunc(addresses, func(a netip.Prefix) bool { return a.Addr() == addr })
}

// staticInterfaceWith returns the interface that gets addr from the file at boot. The name is "" if none does.
func staticInterfaceWith(c *netconf.Config, addr netip.Addr) netconf.Interface {
	for _, i := range c.Started() {
		if indexOf(i.Addresses, addr) >= 0 {
			return i
		}
	}
	return netconf.Interface{}
}

func hostOf(links []network.Interface) netconf.Host {
	h := netconf.Host{Links: map[string]string{}}
	for _, l := range links {
		h.Links[l.Name] = l.Kind
	}
	return h
}

// network plans the bridge and the cluster address.
func (p *planner) network(context.Context) error {
	if err := p.checkAddresses(); err != nil {
		return err
	}
	system := ifupdown.System{Root: p.Root}
	if manager := system.Manager(); manager != ifupdown.Ifupdown2 {
		return p.checkForeignNetwork(manager)
	}
	current, err := system.Read()
	if err != nil {
		return err
	}
	next, err := system.Parse(autoconf.ReplaceAllString(current.String(), "${1}manual"))
	if err != nil {
		return err
	}
	parsed := next
	if next, err = p.withBridge(next); err != nil {
		return err
	}
	if next, err = p.withClusterAddress(next); err != nil {
		return err
	}
	mgmt, cluster := p.addresses()
	for _, addr := range slices.Compact([]netip.Addr{mgmt, cluster}) {
		if staticInterfaceWith(next, addr).Name == "" {
			p.warn("%s does not assign %s statically; make sure that this machine always has that address",
				interfacesFile, addr)
		}
	}
	switch {
	case next.String() == parsed.String() && p.describeMissing(p.links) == "":
		_, err := p.write(interfacesFile, next.String())
		return err
	case p.Member:
		return fmt.Errorf("this node is a cluster member, and 'sauh init' would have to reload its network; "+
			"define the bridge %s and the node's addresses with 'sauh network' instead", p.Bridge)
	}
	p.Steps = append(p.Steps, Step{
		Summary: "reload the network and write " + interfacesFile,
		Details: changedLines(current.String(), next.String()),
		do:      func(ctx context.Context) error { return p.reload(ctx, current, next) },
	})
	return nil
}

// autoconf matches a stanza that Debian's installer writes on IPv6 networks. ifupdown2 rejects the method "auto", and
// the kernel configures such addresses without it.
var autoconf = regexp.MustCompile(`(?m)^([ \t]*iface[ \t]+\S+[ \t]+inet6[ \t]+)auto\b`)

func (p *planner) checkAddresses() error {
	mgmt, cluster := p.addresses()
	mgmtNIC, subnet := interfaceWith(p.links, mgmt)
	if !subnet.IsValid() {
		return model.Invalidf("mgmt", "no interface has the address %s; use one that 'ip address' shows", mgmt)
	}
	switch has, _ := interfaceWith(p.links, cluster); {
	case p.ClusterNIC != "" && (p.ClusterNIC == mgmtNIC.Name || slices.Contains(mgmtNIC.Ports, p.ClusterNIC)):
		return model.Invalidf("cluster-nic", "%s has the management address; use another NIC", p.ClusterNIC)
	case has.Name == "" && p.ClusterNIC == "":
		return model.Invalidf("cluster", "no interface has the address %s; to assign it to a NIC, specify it with its "+
			"prefix length and add --cluster-nic NIC", cluster)
	case has.Name != "" && p.ClusterNIC != "" && has.Name != p.ClusterNIC:
		return model.Invalidf("cluster-nic", "%s already has the address %s; omit this flag", has.Name, cluster)
	case has.Name == "" && subnet.Contains(cluster):
		return model.Invalidf("cluster", "%s is in the management network %s; use another subnet",
			cluster, subnet.Masked())
	case cluster == mgmt:
		p.warn("this node has only one network: if it fails, the node is fenced, and migrations share it with the " +
			"guests. To add a cluster network with --cluster later, the node must leave its cluster")
	}
	if delay := p.attribute("/sys/class/net/" + p.Bridge + "/bridge/forward_delay"); delay != "" && delay != "0" {
		p.warn("set the forward delay of %s to 0, or guests may be unreachable for a while after a migration", p.Bridge)
	}
	if kind := hostOf(p.links).Links[p.Bridge]; kind != "" && kind != netconf.Bridge {
		return model.Invalidf("bridge", "%s is not a bridge; use a new name, such as %s", p.Bridge, defaultBridge)
	}
	return nil
}

// describeMissing names the bridge and the addresses that the kernel's interfaces lack, or returns "".
func (p *planner) describeMissing(links []network.Interface) string {
	var out []string
	if hostOf(links).Links[p.Bridge] != netconf.Bridge {
		out = append(out, "the bridge "+p.Bridge)
	}
	mgmt, cluster := p.addresses()
	for _, addr := range slices.Compact([]netip.Addr{mgmt, cluster}) {
		if l, _ := interfaceWith(links, addr); l.Name == "" {
			out = append(out, "the address "+addr.String())
		}
	}
	return strings.Join(out, " and ")
}

// checkForeignNetwork is for a machine whose network is not managed by ifupdown2, so that Sauh cannot edit it. It fails
// unless the network needs no change.
func (p *planner) checkForeignNetwork(manager ifupdown.Manager) error {
	missing := p.describeMissing(p.links)
	switch {
	case missing == "":
		return nil
	case manager == ifupdown.Ifupdown || manager == ifupdown.None:
		return fmt.Errorf("cannot create %s: %w", missing, manager.CheckSupported())
	}
	mgmt, _ := p.addresses()
	nic, address := interfaceWith(p.links, mgmt)
	advice := ""
	if hostOf(p.links).Links[p.Bridge] == "" && nic.Kind != netconf.Bridge {
		advice = fmt.Sprintf("; the bridge needs the port %s, the address %s, STP off and a forward delay of 0",
			nic.Name, address)
	}
	return fmt.Errorf("%s manages this machine's interfaces: create %s there, and run 'sauh init' again%s",
		manager, missing, advice)
}

// withBridge moves the management address into a new bridge, unless the bridge exists.
func (p *planner) withBridge(c *netconf.Config) (*netconf.Config, error) {
	mgmt, _ := p.addresses()
	nic, static := staticInterfaceWith(c, mgmt), true
	link, address := interfaceWith(p.links, mgmt)
	if nic.Name == "" {
		nic.Name, nic.Kind, static = link.Name, link.Kind, false
	}
	h := hostOf(p.links)
	bridge, defined := c.Interface(p.Bridge)
	switch {
	case defined && bridge.Kind == netconf.Bridge:
		return c, nil
	// If the bridge has an address that the file gives to a NIC, an earlier run was interrupted.
	case h.Links[p.Bridge] == netconf.Bridge && (!static || link.Name != p.Bridge):
		p.warn("the bridge %s is not defined in %s; make sure that it is created at boot", p.Bridge, interfacesFile)
		return c, nil
	case nic.Kind == netconf.Bridge:
		return nil, model.Invalidf("bridge", "the management address is already on a bridge; use --bridge %s", nic.Name)
	case !static:
		return nil, notStaticError(c, link, address)
	}
	next, err := c.MoveToBridge(h, nic.Name, p.Bridge, p.attribute("/sys/class/net/"+nic.Name+"/address"))
	return next, asFlag("bridge", err)
}

func notStaticError(c *netconf.Config, link network.Interface, address netip.Prefix) error {
	why := "is not a static address in " + interfacesFile
	if i, _ := c.Interface(link.Name); i.Method == "dhcp" || i.Method6 == "dhcp" {
		why = "comes from DHCP"
	}
	family, gateway := "inet", ""
	if address.Addr().Is6() {
		family = "inet6"
	}
	if at := slices.IndexFunc(link.Gateways, address.Contains); at >= 0 {
		gateway = fmt.Sprintf(" and 'gateway %s'", link.Gateways[at])
	}
	return model.Invalidf("mgmt", "%s %s, but a node's address must never change. In %s, use 'iface %s %s static' "+
		"with 'address %s'%s, or with another address outside the DHCP pool; check /etc/resolv.conf, reboot, "+
		"and run 'sauh init' again", address.Addr(), why, interfacesFile, link.Name, family, address, gateway)
}

// withClusterAddress assigns the cluster address to ClusterNIC.
func (p *planner) withClusterAddress(c *netconf.Config) (*netconf.Config, error) {
	_, cluster := p.addresses()
	if p.ClusterNIC == "" {
		return c, nil
	}
	want := netip.MustParsePrefix(p.Cluster) // validated
	nic, defined := c.Interface(p.ClusterNIC)
	key := "cidr"
	if cluster.Is6() {
		key = "cidr6"
	}
	// The cluster address that an earlier run assigned may be replaced. Any other address on the NIC must stay.
	var earlier struct{ Cluster, Mgmt string }
	if _, err := p.readConfig(&earlier); err != nil {
		return nil, err
	}
	has := nic.Address(cluster.Is6()).Addr()
	switch {
	case slices.Contains(nic.Addresses, want) && nic.Autostart:
		return c, nil
	case !netconf.IsHostAddress(want):
		return nil, model.Invalidf("cluster",
			"%s is the network or broadcast address of its subnet; use a host address", cluster)
	case !defined && hostOf(p.links).Links[p.ClusterNIC] == "":
		return nil, model.Invalidf("cluster-nic", "this machine has no NIC %q; use one that 'ip link' shows",
			p.ClusterNIC)
	case nic.Method == "dhcp", has.IsValid() && has != cluster &&
		(has.String() != earlier.Cluster || has.String() == p.Mgmt):
		return nil, model.Invalidf("cluster-nic", "%s already gets an address in %s; use that address with --cluster, "+
			"or an unconfigured NIC", p.ClusterNIC, interfacesFile)
	}
	next, err := c.Update(hostOf(p.links), p.ClusterNIC, "", netconf.Params{key: p.Cluster, "autostart": "1"})
	return next, asFlag("cluster-nic", err)
}

// asFlag attributes an error about a network parameter to a flag.
func asFlag(flag string, err error) error {
	if invalid := new(model.InvalidError); errors.As(err, &invalid) {
		return model.Invalidf(flag, "%s", invalid.Msg)
	}
	return err
}

// reload writes the file only after the new configuration has taken effect, so a reboot undoes a failed attempt.
func (p *planner) reload(ctx context.Context, current, next *netconf.Config) error {
	if err := p.checkUnchanged(interfacesFile, current.String()); err != nil {
		return err
	}
	if err := p.Network.Check(ctx, next); err != nil {
		return err
	}
	_, err := p.Network.Reload(ctx, current, next, hostOf(p.links))
	if err == nil {
		err = p.verifyNetwork(ctx)
	}
	if err == nil {
		err = p.replace(interfacesFile, current.String(), next.String())
	}
	if err == nil {
		return nil
	}
	if _, undoErr := p.Network.Reload(context.WithoutCancel(ctx), next, current, hostOf(p.links)); undoErr != nil {
		return fmt.Errorf("%w; restoring the previous network also failed (%w), but a reboot restores it", err, undoErr)
	}
	return fmt.Errorf("%w; the previous network was restored", err)
}

func (p *planner) verifyNetwork(ctx context.Context) error {
	links, err := p.Interfaces(ctx)
	if err != nil {
		return err
	}
	if missing := p.describeMissing(links); missing != "" {
		return fmt.Errorf("ifupdown2 did not create %s", missing)
	}
	// An IPv6 default route may come from a router advertisement, which takes a while.
	routed := func(l network.Interface) bool { return slices.ContainsFunc(l.Gateways, netip.Addr.Is4) }
	if slices.ContainsFunc(p.links, routed) && !slices.ContainsFunc(links, routed) {
		return fmt.Errorf("the default route was lost; add its gateway to %s", interfacesFile)
	}
	return nil
}
