package network

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
)

// AddressInfo describes a local address and its interface.
type AddressInfo struct {
	Interface string // "" if no interface has it
	Subnet    netip.Prefix
	MTU       int
	// Up is set if the interface has a carrier. For a bridge, that of one of its NICs counts.
	Up bool
	// Duplicate is set if IPv6 duplicate address detection has failed, so that the address is unused.
	Duplicate bool
}

// LookupAddress finds the interface that has addr.
func LookupAddress(addr netip.Addr) (AddressInfo, error) {
	index, err := interfaceOf(addr)
	if errors.Is(err, errNoInterface) {
		return AddressInfo{}, nil
	}
	if err != nil {
		return AddressInfo{}, fmt.Errorf("find the address %s: %w", addr, err)
	}
	link, err := netlink.LinkByIndex(int(index))
	if err != nil {
		return AddressInfo{}, fmt.Errorf("look up the interface of %s: %w", addr, err)
	}
	p := AddressInfo{Interface: link.Attrs().Name, MTU: link.Attrs().MTU}
	if p.Up, err = hasCarrier(addr); err != nil {
		return AddressInfo{}, err
	}
	addrs, err := netlink.AddrList(link, netlink.FAMILY_ALL)
	if err != nil {
		return AddressInfo{}, fmt.Errorf("list the addresses of %s: %w", p.Interface, err)
	}
	for _, a := range addrs {
		if got, ok := netip.AddrFromSlice(a.IP); ok && got.Unmap() == addr {
			ones, _ := a.Mask.Size()
			p.Subnet = netip.PrefixFrom(addr, ones).Masked()
			p.Duplicate = a.Flags&ifaDADFailed != 0
		}
	}
	return p, nil
}

// ifaDADFailed is IFA_F_DADFAILED.
const ifaDADFailed = 0x08
