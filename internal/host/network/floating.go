package network

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// A floating address moves between nodes. It is a deprecated host address without a route, so the kernel never chooses
// it as a source, and it has a lifetime. These properties also distinguish it from the node's own addresses.
const floatingFlags = unix.IFA_F_DEPRECATED | unix.IFA_F_NOPREFIXROUTE

func isFloating(a netlink.Addr) bool {
	ones, bits := a.Mask.Size()
	return ones == bits && a.Flags&(floatingFlags|unix.IFA_F_PERMANENT) == floatingFlags
}

// HoldFloating gives an interface the floating address for lifetime, which is rounded down to seconds. The kernel
// removes it up to a second late.
func HoldFloating(iface string, addr netip.Addr, lifetime time.Duration) error {
	if lifetime < time.Second {
		return nil // netlink would take 0 for "forever"
	}
	link, err := netlink.LinkByName(iface)
	if err == nil {
		a := &netlink.Addr{
			IPNet: &net.IPNet{IP: addr.AsSlice(), Mask: net.CIDRMask(addr.BitLen(), addr.BitLen())},
			Flags: unix.IFA_F_NOPREFIXROUTE, ValidLft: int(lifetime / time.Second),
		}
		if addr.Is6() {
			a.Flags |= unix.IFA_F_NODAD
		}
		err = netlink.AddrReplace(link, a)
	}
	if err != nil {
		return fmt.Errorf("add address %s to %s: %w", addr, iface, err)
	}
	return nil
}

// DropFloating removes a floating address from every interface.
func DropFloating(addr netip.Addr) error {
	all, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	for _, a := range all {
		if !isFloating(a) || !a.IP.Equal(addr.AsSlice()) {
			continue
		}
		link := &netlink.Device{Index: a.LinkIndex}
		if gone := netlink.AddrDel(link, &netlink.Addr{IPNet: a.IPNet}); !errors.Is(gone, unix.EADDRNOTAVAIL) {
			err = errors.Join(err, gone)
		}
	}
	if err != nil {
		return fmt.Errorf("remove address %s: %w", addr, err)
	}
	return nil
}

// OwnPrefixes returns the addresses of this machine with their networks, except a floating one.
func OwnPrefixes() (own []netip.Prefix, err error) {
	all, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	for range 3 { // a list is interrupted when an address changes meanwhile
		if errors.Is(err, netlink.ErrDumpInterrupted) {
			all, err = netlink.AddrList(nil, netlink.FAMILY_ALL)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("list this node's addresses: %w", err)
	}
	for _, a := range all {
		if addr, ok := netip.AddrFromSlice(a.IP); ok && !isFloating(a) {
			bits, _ := a.Mask.Size()
			own = append(own, netip.PrefixFrom(addr.Unmap(), bits))
		}
	}
	return own, nil
}

// neighborTimeout allows for the kernel's second request.
const neighborTimeout = 1500 * time.Millisecond

// FindNeighbor returns the MAC address of the machine that has addr on the network of an interface, or nil if none
// responds to ARP or neighbor discovery.
func FindNeighbor(ctx context.Context, iface string, addr netip.Addr) (net.HardwareAddr, error) {
	link, err := netlink.LinkByName(iface)
	if err != nil {
		return nil, fmt.Errorf("look for %s on %s: %w", addr, iface, err)
	}
	entry := netlink.Neigh{LinkIndex: link.Attrs().Index, IP: addr.AsSlice(), Family: netlink.FAMILY_V6}
	if addr.Is4() {
		entry.Family = netlink.FAMILY_V4
	}
	_ = netlink.NeighDel(&entry) // a cached entry may be outdated; the error means that there is none
	entry.Flags = unix.NTF_USE   // which makes the kernel resolve it
	if err := netlink.NeighSet(&entry); err != nil {
		return nil, fmt.Errorf("look for %s on %s: %w", addr, iface, err)
	}
	for end := time.Now().Add(neighborTimeout); time.Now().Before(end) &&
		ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
		all, _ := netlink.NeighList(entry.LinkIndex, entry.Family) // an interrupted list is read again
		for _, n := range all {
			if n.IP.Equal(entry.IP) && n.State&(unix.NUD_REACHABLE|unix.NUD_STALE|unix.NUD_DELAY) != 0 {
				return n.HardwareAddr, nil
			}
		}
	}
	return nil, ctx.Err()
}
