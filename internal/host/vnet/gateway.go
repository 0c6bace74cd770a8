package vnet

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/sdn"
)

// A node has two interfaces in a routed network. The gateway has the same addresses on every node, so a guest finds it
// wherever it runs. The other has addresses specific to this node, so that guests on other nodes can reply to it.
//
// Both are ports of the bridge, not the bridge itself. A guest's firewall then treats them like any other machine, and
// it does not matter that a request enters through one and the reply leaves through the other.

func gatewayMAC(n Network) net.HardwareAddr { return stableMAC("gateway", n.Name) }

func nodeMAC(network, node string) net.HardwareAddr { return stableMAC("node", network, node) }

// UsesMAC reports whether a node has an interface with that MAC address in a network.
func UsesMAC(node string, n sdn.Network, mac string) bool {
	if !strings.EqualFold(mac[:min(len(mac), 2)], "0e") { // the first byte of every stableMAC
		return false
	}
	own := []net.HardwareAddr{gatewayMAC(Network{Network: n}), nodeMAC(n.Name, node), stableMAC("bridge", n.Name, node)}
	return slices.ContainsFunc(own, func(a net.HardwareAddr) bool { return strings.EqualFold(a.String(), mac) })
}

func ensureGateway(node string, n Network, bridge netlink.Link, mtu int) error {
	var gateways, own []netip.Prefix
	for _, s := range n.Routed() {
		gateways = append(gateways, netip.PrefixFrom(s.Gateway, s.Prefix.Bits()))
		if at := slices.IndexFunc(n.NodeAddresses, s.Prefix.Contains); at >= 0 {
			own = append(own, netip.PrefixFrom(n.NodeAddresses[at], s.Prefix.Bits()))
		}
	}
	attrs := attributes(sdn.GatewayDevice+n.Name, mtu)
	attrs.HardwareAddr = gatewayMAC(n)
	// The higher metric makes the kernel prefer the routes through the node's own interface.
	if err := attach(n, attrs, sdn.GatewayPort+n.Name, bridge, gateways, 20); err != nil || len(n.NodeAddresses) == 0 {
		return err
	}
	attrs = attributes(sdn.NodeDevice+n.Name, mtu)
	attrs.HardwareAddr = nodeMAC(n.Name, node)
	return attach(n, attrs, sdn.NodePort+n.Name, bridge, own, 10)
}

// attach gives the node an interface with these addresses on the bridge, and routes with that metric.
func attach(
	n Network, attrs netlink.LinkAttrs, port string, bridge netlink.Link, addresses []netip.Prefix, metric int,
) error {
	pair := netlink.NewVeth(attrs)
	pair.PeerName = port
	link, err := ensureLink(pair, nil)
	if err != nil {
		return err
	}
	peer, err := configure(attributes(port, attrs.MTU), bridge)
	if err != nil {
		return err
	}
	err = errors.Join(
		// Without this entry, the bridge would flood a newly arrived guest's packets to the gateways of all nodes.
		netlink.NeighSet(&netlink.Neigh{
			LinkIndex: peer.Attrs().Index, Family: unix.AF_BRIDGE, Flags: netlink.NTF_MASTER | netlink.NTF_STICKY,
			State: netlink.NUD_NOARP, HardwareAddr: attrs.HardwareAddr,
		}),
		setSysctl("ipv4", attrs.Name, "rp_filter", "2"), setSysctl("ipv4", attrs.Name, "forwarding", "1"),
		setAddresses(link, addresses, metric), forgetNeighbors(link, n.Guests),
	)
	if err != nil {
		return fmt.Errorf("configure interface %s: %w", attrs.Name, err)
	}
	return nil
}

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

func setAddresses(link netlink.Link, want []netip.Prefix, metric int) error {
	old, err := netlink.AddrList(link, netlink.FAMILY_V4)
	if err != nil {
		return err
	}
	var has []netip.Prefix
	for _, a := range old {
		bits, _ := a.Mask.Size()
		if p := netip.PrefixFrom(addrOf(a.IP), bits); slices.Contains(want, p) {
			has = append(has, p)
		} else if err := netlink.AddrDel(link, &a); err != nil { // and its route, which has it as the source
			return err
		}
	}
	for _, p := range want {
		if !slices.Contains(has, p) {
			if err := netlink.AddrAdd(link, &netlink.Addr{
				IPNet: ipNet(p), Flags: unix.IFA_F_NOPREFIXROUTE,
			}); err != nil {
				return fmt.Errorf("add address %s: %w", p, err)
			}
		}
		err := netlink.RouteAdd(&netlink.Route{
			LinkIndex: link.Attrs().Index, Dst: ipNet(p.Masked()), Src: p.Addr().AsSlice(), Scope: netlink.SCOPE_LINK,
			Priority: metric,
		})
		if err != nil && !errors.Is(err, unix.EEXIST) {
			return fmt.Errorf("add route to %s: %w", p.Masked(), err)
		}
	}
	return nil
}

// forgetNeighbors deletes the ARP entries of addresses that have been leased to another NIC.
func forgetNeighbors(link netlink.Link, guests []Guest) error {
	entries, err := netlink.NeighList(link.Attrs().Index, netlink.FAMILY_V4)
	if err != nil {
		return err
	}
	macs := map[netip.Addr]string{}
	for _, g := range guests {
		macs[g.Address] = g.MAC
	}
	for _, e := range entries {
		if mac := macs[addrOf(e.IP)]; mac != "" && len(e.HardwareAddr) > 0 &&
			!strings.EqualFold(mac, e.HardwareAddr.String()) {
			_ = netlink.NeighDel(&e) // it may have expired
		}
	}
	return nil
}
