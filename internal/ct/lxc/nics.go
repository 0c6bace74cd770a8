package lxc

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// Addressing is the static IP configuration of a NIC.
type Addressing struct {
	Addresses []netip.Prefix `json:"addresses,omitempty"`
	Gateways  []netip.Addr   `json:"gateways,omitempty"`
}

// Equal reports whether both have the same addresses and gateways.
func (a Addressing) Equal(b Addressing) bool {
	return slices.Equal(a.Addresses, b.Addresses) && slices.Equal(a.Gateways, b.Gateways)
}

// atBoot is what the NIC has before the container's init runs.
func (n NIC) atBoot() Addressing {
	if n.HostManaged {
		return n.Static
	}
	return Addressing{}
}

func findNIC(all []NIC, key string) (NIC, bool) {
	if i := slices.IndexFunc(all, func(n NIC) bool { return n.Key == key }); i >= 0 {
		return all[i], true
	}
	return NIC{}, false
}

// SetNIC gives the running container a NIC whose veth pair exists, with its static addresses. If the container has a
// NIC with that key, only the addresses change.
func (p *Process) SetNIC(n NIC) error {
	s := p.Spec()
	ns, err := p.NetworkNamespace()
	if err != nil {
		return err
	}
	defer ns.Close()
	if err := s.enableHook(); err != nil {
		return err
	}
	err = withNetwork(ns, func(c containerNetwork) error {
		old, has := findNIC(s.NICs, n.Key)
		if !has {
			return c.plug(n, n.Static)
		}
		link, err := c.find(old)
		if err != nil {
			return err
		}
		if err := c.readdress(link, old.Static, n.Static); err != nil {
			return errors.Join(err, c.readdress(link, n.Static, old.Static))
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("%s: %w", n.Key, err)
	}
	return p.recordSpec(func(s *Spec) { s.NICs = append(withoutNIC(s.NICs, n.Key), n) })
}

// SetLease applies a DHCP lease: it replaces the IPv4 addresses of a NIC of the running container, as its DHCP client
// would. gateway may be the zero value.
func (p *Process) SetLease(key string, address netip.Prefix, gateway netip.Addr) error {
	ns, err := p.NetworkNamespace()
	if err != nil {
		return err
	}
	defer ns.Close()
	n, _ := findNIC(p.Spec().NICs, key)
	return withNetwork(ns, func(c containerNetwork) error {
		link, err := c.find(n)
		if err != nil {
			return err
		}
		return c.setLease(link, address, gateway)
	})
}

func (c containerNetwork) setLease(link netlink.Link, address netip.Prefix, gateway netip.Addr) error {
	addresses, addressErr := c.AddrList(link, netlink.FAMILY_V4)
	routes, routeErr := c.RouteList(link, netlink.FAMILY_V4)
	if err := errors.Join(addressErr, routeErr); err != nil {
		return err
	}
	// The default route keeps its rank among those of other NICs. A new one ranks behind those of DHCP clients.
	route := &netlink.Route{LinkIndex: link.Attrs().Index, Gw: gateway.AsSlice(), Priority: 2048}
	for _, r := range routes {
		if r.Gw != nil && (r.Dst == nil || r.Dst.IP.IsUnspecified()) {
			route.Priority = r.Priority
		}
	}
	for _, a := range addresses {
		_ = c.AddrDel(link, &a) // the container may have deleted it; the last one takes the routes with it
	}
	if err := c.readdress(link, Addressing{}, Addressing{Addresses: []netip.Prefix{address}}); err != nil {
		return err
	}
	if !gateway.IsValid() || link.Attrs().Flags&net.FlagUp == 0 {
		return nil
	}
	if err := c.RouteAdd(route); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("set the gateway %s: %w", gateway, err)
	}
	return nil
}

// RemoveNIC deletes the veth pair of a NIC of the running container. It is idempotent.
func (p *Process) RemoveNIC(key string) error {
	s := p.Spec()
	n, has := findNIC(s.NICs, key)
	if !has {
		return nil
	}
	if _, err := p.initPID(); err != nil { // LXC needs the pair during a reboot
		return err
	}
	if err := s.enableHook(); err != nil {
		return err
	}
	if err := deleteLink(n.Host); err != nil {
		return fmt.Errorf("%s: %w", key, err)
	}
	return p.recordSpec(func(s *Spec) { s.NICs = withoutNIC(s.NICs, key) })
}

func withoutNIC(all []NIC, key string) []NIC {
	return slices.DeleteFunc(slices.Clone(all), func(n NIC) bool { return n.Key == key })
}

func deleteLink(name string) error {
	link, err := netlink.LinkByName(name)
	if errors.As(err, &netlink.LinkNotFoundError{}) {
		return nil
	} else if err != nil {
		return err
	}
	return netlink.LinkDel(link)
}

// containerNetwork is the network namespace of a container, seen from the node's.
type containerNetwork struct {
	*netlink.Handle
	ns *os.File
}

func withNetwork(ns *os.File, f func(containerNetwork) error) error {
	h, err := netlink.NewHandleAt(netns.NsHandle(ns.Fd()), unix.NETLINK_ROUTE)
	if err != nil {
		return fmt.Errorf("enter the container's network namespace: %w", err)
	}
	defer h.Close()
	return f(containerNetwork{h, ns})
}

// find returns the container's end of a NIC, which the container may have renamed.
func (c containerNetwork) find(n NIC) (netlink.Link, error) {
	host, err := netlink.LinkByName(n.Host)
	if err != nil {
		return nil, fmt.Errorf("find %s: %w", n.Host, err)
	}
	link, err := c.LinkByIndex(host.Attrs().ParentIndex)
	if err != nil || link.Type() != "veth" || link.Attrs().ParentIndex != host.Attrs().Index {
		return nil, fmt.Errorf("the container has moved %s to another network namespace", n.Name)
	}
	return link, nil
}

// plug moves the peer of a NIC into the container, and sets it up.
func (c containerNetwork) plug(n NIC, a Addressing) error {
	peer, err := netlink.LinkByName(n.Peer)
	if err == nil {
		err = netlink.LinkSetNsFd(peer, int(c.ns.Fd()))
	}
	if err != nil {
		return fmt.Errorf("move %s into the container: %w", n.Peer, err)
	}
	link, err := c.find(n)
	if err != nil {
		return err
	}
	if err := c.LinkSetName(link, n.Name); errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("the container already has an interface called %s; choose another name", n.Name)
	} else if err != nil {
		return fmt.Errorf("name the interface %s: %w", n.Name, err)
	}
	if mac, err := net.ParseMAC(n.MAC); err == nil {
		if err := c.LinkSetHardwareAddr(link, mac); err != nil {
			return fmt.Errorf("set the MAC address %s: %w", n.MAC, err)
		}
	}
	if err := c.LinkSetUp(link); err != nil {
		return err
	}
	link.Attrs().Name = n.Name
	return c.readdress(link, Addressing{}, a)
}

// unplug moves the peer of a NIC back to the node, which removes its addresses.
func (c containerNetwork) unplug(n NIC) error {
	if _, err := netlink.LinkByName(n.Peer); err == nil {
		return nil
	}
	link, err := c.find(n)
	if err != nil {
		return err
	}
	if err := errors.Join(c.LinkSetDown(link), c.LinkSetName(link, n.Peer)); err != nil {
		return err
	}
	return c.LinkSetNsPid(link, os.Getpid())
}

// readdress replaces the addresses and gateways of old, and leaves those that the container has added.
func (c containerNetwork) readdress(link netlink.Link, old, next Addressing) error {
	address := func(p netip.Prefix) *netlink.Addr {
		return &netlink.Addr{IPNet: &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}}
	}
	route := func(gateway netip.Addr) *netlink.Route {
		return &netlink.Route{LinkIndex: link.Attrs().Index, Gw: gateway.AsSlice()}
	}
	// The new addresses come first, which keeps the container's routes. They come again afterwards, because deleting
	// the first address of a subnet may delete the others.
	for _, p := range next.Addresses {
		_ = c.AddrReplace(link, address(p))
	}
	for _, g := range old.Gateways {
		if !slices.Contains(next.Gateways, g) {
			_ = c.RouteDel(route(g)) // the container may have deleted it
		}
	}
	for _, p := range old.Addresses {
		if !slices.Contains(next.Addresses, p) {
			_ = c.AddrDel(link, address(p)) // the container may have deleted it
		}
	}
	for _, p := range next.Addresses {
		if err := c.AddrReplace(link, address(p)); err != nil {
			return fmt.Errorf("set the address %s: %w", p, err)
		}
	}
	for _, g := range next.Gateways {
		r := route(g)
		inSubnet := slices.ContainsFunc(next.Addresses, func(p netip.Prefix) bool { return p.Contains(g) })
		if !inSubnet && !g.IsLinkLocalUnicast() {
			r.Flags = int(netlink.FLAG_ONLINK)
		}
		if err := c.RouteReplace(r); err != nil {
			return fmt.Errorf("set the gateway %s: %w", g, err)
		}
	}
	return nil
}
