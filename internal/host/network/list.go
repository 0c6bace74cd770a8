package network

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/sdn"
)

// Interface is one of the node's own interfaces, which excludes the loopback and those of guests.
type Interface struct {
	Name string
	Kind string // "eth", "bridge", "bond" or "vlan"; from [AllInterfaces] also "unknown"
	Up   bool
	MTU  int
	// Addresses are the static and DHCP addresses. Leased is set if one came from DHCP.
	Addresses []netip.Prefix
	Leased    bool
	// Gateways are the default gateways through this interface, at most one per address family.
	Gateways []netip.Addr
	// Ports are the interfaces of a bridge or a bond.
	Ports []string
	// Filters is set for a bridge with VLAN filtering.
	Filters bool
	// Tag and Parent are set for a VLAN interface.
	Tag    int
	Parent string
	// Mode is a bond's mode.
	Mode string
}

// Interfaces returns the node's interfaces, sorted by name.
func Interfaces(ctx context.Context) ([]Interface, error) {
	list, err := AllInterfaces(ctx)
	return slices.DeleteFunc(list, func(i Interface) bool { return i.Kind == unknownKind }), err
}

const unknownKind = "unknown"

// AllInterfaces is [Interfaces] plus those of other kinds, such as dummy, VXLAN and WireGuard interfaces.
func AllInterfaces(ctx context.Context) ([]Interface, error) {
	links, err := netlink.LinkList()
	if err != nil {
		return nil, fmt.Errorf("list the network interfaces: %w", err)
	}
	names := map[int]string{}
	for _, l := range links {
		names[l.Attrs().Index] = l.Attrs().Name
	}
	out := map[int]*Interface{}
	for _, l := range links {
		if i := describe(l, names); i != nil {
			out[l.Attrs().Index] = i
		}
	}
	for _, l := range links {
		if i, master := out[l.Attrs().Index], out[l.Attrs().MasterIndex]; i != nil && i.Kind != unknownKind &&
			master != nil {
			master.Ports = append(master.Ports, i.Name)
		}
	}
	if err := addAddresses(out); err != nil {
		return nil, err
	}
	list := make([]Interface, 0, len(out))
	for _, i := range out {
		slices.Sort(i.Ports)
		list = append(list, *i)
	}
	slices.SortFunc(list, func(a, b Interface) int { return strings.Compare(a.Name, b.Name) })
	return list, ctx.Err()
}

// BelongsToGuestNetwork reports whether an interface is part of a guest network (SDN).
func BelongsToGuestNetwork(l netlink.Link) bool { return sdn.IsDevice(l.Attrs().Name, l.Attrs().Alias) }

// describe returns nil for an interface that is not the node's own.
func describe(l netlink.Link, names map[int]string) *Interface {
	a := l.Attrs()
	i := &Interface{Name: a.Name, Up: a.Flags&net.FlagUp != 0, MTU: a.MTU}
	switch l := l.(type) {
	case *netlink.Bridge:
		i.Kind, i.Filters = "bridge", l.VlanFiltering != nil && *l.VlanFiltering
	case *netlink.Bond:
		i.Kind, i.Mode = "bond", l.Mode.String()
	case *netlink.Vlan:
		i.Kind, i.Tag, i.Parent = "vlan", l.VlanId, names[a.ParentIndex]
	case *netlink.Device, *netlink.Veth: // in a container, the NIC is a veth
		i.Kind = "eth"
	case *netlink.Tuntap, *netlink.Ifb: // these belong to guests
	default:
		i.Kind = unknownKind
	}
	if i.Kind == "" || a.Flags&net.FlagLoopback != 0 || isContainerNIC(l) || BelongsToGuestNetwork(l) {
		return nil
	}
	return i
}

func addAddresses(to map[int]*Interface) error {
	addrs, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return fmt.Errorf("list the node's addresses: %w", err)
	}
	for _, a := range addrs {
		i, ip := to[a.LinkIndex], a.IP
		addr, ok := netip.AddrFromSlice(ip)
		if i == nil || !ok || ip.IsLinkLocalUnicast() || isFloating(a) {
			continue
		}
		bits, _ := a.Mask.Size()
		i.Addresses = append(i.Addresses, netip.PrefixFrom(addr.Unmap(), bits))
		i.Leased = i.Leased || a.Flags&unix.IFA_F_PERMANENT == 0
	}
	routes, err := netlink.RouteList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return fmt.Errorf("list the node's routes: %w", err)
	}
	for _, r := range routes {
		i := to[r.LinkIndex]
		isDefault := r.Dst == nil
		if !isDefault {
			ones, _ := r.Dst.Mask.Size()
			isDefault = ones == 0
		}
		gateway, ok := netip.AddrFromSlice(r.Gw)
		gateway = gateway.Unmap()
		if i == nil || !isDefault || !ok ||
			slices.ContainsFunc(i.Gateways, func(g netip.Addr) bool { return g.Is4() == gateway.Is4() }) {
			continue
		}
		i.Gateways = append(i.Gateways, gateway)
	}
	return nil
}
