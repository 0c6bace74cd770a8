package netconf

import (
	"net/netip"
	"slices"
)

// Replacement returns the address that takes the place of addr: the only new one of its family on the interface that
// loses it. It is invalid if addr stays, or if there is no such address.
func Replacement(current, staged *Config, addr netip.Addr) netip.Prefix {
	name := current.holder(addr)
	if name == "" || staged.holder(addr) != "" {
		return netip.Prefix{}
	}
	next, _ := staged.Interface(name)
	added := slices.DeleteFunc(next.Addresses, func(p netip.Prefix) bool {
		return p.Addr().Is4() != addr.Is4() || current.holder(p.Addr()) != "" || staged.holder(p.Addr()) == ""
	})
	if len(added) != 1 {
		return netip.Prefix{}
	}
	return added[0]
}
