package vnet

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"

	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/host/network"
)

const ethernetMTU = 1500

// devices returns the names of all interfaces that a network has on a node.
func devices(n Network) []string {
	var prefixes []string
	switch n.Type {
	case sdn.VXLAN:
		prefixes = append(prefixes, sdn.TunnelDevice)
	case sdn.VLAN:
		prefixes = append(prefixes, sdn.VLANDevice, sdn.VLANPort)
	default:
	}
	if len(n.Routed()) > 0 {
		prefixes = append(prefixes, sdn.GatewayDevice, sdn.GatewayPort)
	}
	if len(n.NodeAddresses) > 0 {
		prefixes = append(prefixes, sdn.NodeDevice, sdn.NodePort)
	}
	names := []string{n.Name}
	for _, p := range prefixes {
		names = append(names, p+n.Name)
	}
	return names
}

// removeLinks deletes the interfaces of guest networks that are no longer in spec.
func removeLinks(spec Spec) error {
	var keep []string
	for _, n := range spec.Networks {
		keep = append(keep, devices(n)...)
	}
	links, err := netlink.LinkList()
	if err != nil {
		return fmt.Errorf("list the network interfaces: %w", err)
	}
	for _, l := range links {
		if name := l.Attrs().Name; network.BelongsToGuestNetwork(l) && !slices.Contains(keep, name) {
			if err := network.Remove([]string{name}, nil, nil); err != nil {
				return err
			}
		}
	}
	return nil
}

// ensureLinks builds a network's interfaces and returns their MTU.
func ensureLinks(ctx context.Context, node string, n Network, uplinks []network.Interface) (int, error) {
	local, mtu, err := underlay(n, uplinks)
	if err != nil {
		return 0, err
	}
	attrs := attributes(n.Name, mtu)
	attrs.HardwareAddr = stableMAC("bridge", n.Name, node)
	bridge, err := ensureLink(&netlink.Bridge{LinkAttrs: attrs, MulticastSnooping: new(bool)}, nil)
	if err != nil {
		return 0, err
	}
	switch n.Type {
	case sdn.VXLAN:
		err = ensureTunnel(n, bridge, local, mtu)
	case sdn.VLAN:
		err = ensureVLAN(ctx, n, bridge, mtu)
	default:
	}
	if err == nil && len(n.Routed()) > 0 {
		err = ensureGateway(node, n, bridge, mtu)
	}
	return mtu, err
}

// underlay returns this node's end of the network's tunnel, if it has one, and the network's MTU.
func underlay(n Network, uplinks []network.Interface) (local netip.Addr, mtu int, err error) {
	if n.Type == sdn.Simple {
		return local, cmp.Or(n.MTU, ethernetMTU), nil
	}
	for _, i := range uplinks {
		most := i.MTU
		if n.Type == sdn.VXLAN {
			at := slices.IndexFunc(i.Addresses, func(p netip.Prefix) bool {
				return slices.Contains(n.Endpoints, p.Addr())
			})
			if at < 0 {
				continue
			}
			local = i.Addresses[at].Addr()
			most -= sdn.VXLANOverhead
			if local.Is6() {
				most -= 20 // the longer header
			}
		} else if i.Name != n.Bridge || i.Kind != "bridge" {
			continue
		}
		if n.MTU > most {
			return local, 0, fmt.Errorf("MTU %d does not fit through %s; set the zone's MTU to at most %d",
				n.MTU, i.Name, most)
		}
		return local, cmp.Or(n.MTU, min(most, ethernetMTU)), nil
	}
	if n.Type == sdn.VLAN {
		return local, 0, fmt.Errorf("the node has no bridge %s; create it, or take the node out of zone %s",
			n.Bridge, n.Zone)
	}
	return local, 0, fmt.Errorf("no address of the node is among the peers of zone %s; add one", n.Zone)
}

func attributes(name string, mtu int) netlink.LinkAttrs {
	attrs := netlink.NewLinkAttrs()
	attrs.Name, attrs.MTU = name, mtu
	return attrs
}

// stableMAC derives a locally administered address, so that guests' ARP entries stay valid when a node restarts.
func stableMAC(parts ...string) net.HardwareAddr {
	sum := sha256.Sum256([]byte(strings.Join(parts, "/")))
	return append(net.HardwareAddr{0x0e}, sum[:5]...)
}

// ensureLink creates an interface unless it exists, and configures it.
func ensureLink(want, bridge netlink.Link) (netlink.Link, error) {
	name := want.Attrs().Name
	if _, err := netlink.LinkByName(name); errors.As(err, new(netlink.LinkNotFoundError)) {
		if err := netlink.LinkAdd(want); err != nil {
			return nil, fmt.Errorf("create %s %s: %w", want.Type(), name, err)
		}
		if err := netlink.LinkSetAlias(want, sdn.DeviceAlias); err != nil {
			return nil, errors.Join(fmt.Errorf("label %s: %w", name, err), netlink.LinkDel(want))
		}
	}
	return configure(*want.Attrs(), bridge)
}

// configure gives an interface the MTU and any MAC address of want, makes it a port of bridge unless that is nil, and
// brings it up. The node gets no IPv6 address on it, and answers ARP only for the interface's own addresses.
func configure(want netlink.LinkAttrs, bridge netlink.Link) (netlink.Link, error) {
	link, err := netlink.LinkByName(want.Name)
	if err != nil {
		return nil, fmt.Errorf("look up interface %s: %w", want.Name, err)
	}
	has := link.Attrs()
	err = errors.Join(setSysctl("ipv4", has.Name, "arp_ignore", "1"), setSysctl("ipv4", has.Name, "arp_announce", "2"))
	if off := setSysctl("ipv6", has.Name, "disable_ipv6", "1"); !errors.Is(off, fs.ErrNotExist) {
		err = errors.Join(err, off)
	}
	if err == nil && want.HardwareAddr != nil && !bytes.Equal(has.HardwareAddr, want.HardwareAddr) {
		err = netlink.LinkSetHardwareAddr(link, want.HardwareAddr)
	}
	if err == nil && has.MTU != want.MTU {
		err = netlink.LinkSetMTU(link, want.MTU)
	}
	if err == nil && bridge != nil && has.MasterIndex != bridge.Attrs().Index {
		err = netlink.LinkSetMaster(link, bridge)
	}
	if err == nil && has.Flags&net.FlagUp == 0 {
		err = netlink.LinkSetUp(link)
	}
	if err != nil {
		return nil, fmt.Errorf("configure interface %s: %w", has.Name, err)
	}
	return link, nil
}

func sysctlPath(family, device, name string) string {
	return filepath.Join("/proc/sys/net", family, "conf", device, name)
}

func hasSysctl(family, device, name, value string) bool {
	now, _ := os.ReadFile(sysctlPath(family, device, name)) // an unreadable setting does not match
	return strings.TrimSpace(string(now)) == value
}

func setSysctl(family, device, name, value string) error {
	if hasSysctl(family, device, name, value) {
		return nil
	}
	return os.WriteFile(sysctlPath(family, device, name), []byte(value), 0)
}

// ensureVLAN connects the network's bridge to the zone's as a guest's NIC with that tag would be.
func ensureVLAN(ctx context.Context, n Network, bridge netlink.Link, mtu int) error {
	pair := netlink.NewVeth(attributes(sdn.VLANDevice+n.Name, mtu))
	pair.PeerName = sdn.VLANPort + n.Name
	if _, err := ensureLink(pair, bridge); err != nil {
		return err
	}
	port, err := netlink.LinkByName(pair.PeerName)
	if err != nil {
		return fmt.Errorf("look up interface %s: %w", pair.PeerName, err)
	}
	trunk, err := netlink.LinkByName(n.Bridge)
	if err != nil {
		return fmt.Errorf("look up bridge %s: %w", n.Bridge, err)
	}
	// Connecting interrupts the traffic, so the port's alias records what it was connected with.
	b, _ := trunk.(*netlink.Bridge)
	filters := b != nil && b.VlanFiltering != nil && *b.VlanFiltering
	alias := fmt.Sprintf("VLAN %d, filtering %t", n.Tag, filters)
	if port.Attrs().Alias != alias || port.Attrs().MasterIndex != trunk.Attrs().Index {
		// The MAC address is high because a bridge adopts the lowest address of its ports.
		mac := append(net.HardwareAddr{0xfe}, port.Attrs().HardwareAddr[1:]...)
		if err := netlink.LinkSetHardwareAddr(port, mac); err != nil {
			return fmt.Errorf("configure interface %s: %w", pair.PeerName, err)
		}
		tap := network.Tap{Name: pair.PeerName, Bridge: n.Bridge, Tag: n.Tag}
		if err := network.ConnectVeth(ctx, network.Veth{Port: tap}); err != nil {
			return err
		}
		if err := netlink.LinkSetAlias(port, alias); err != nil {
			return fmt.Errorf("label %s: %w", pair.PeerName, err)
		}
	}
	// A port with a lower MTU would lower that of the zone's bridge.
	_, err = configure(attributes(pair.PeerName, trunk.Attrs().MTU), nil)
	return err
}
