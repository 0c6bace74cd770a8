package network

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/netconf"
	"sauh.dev/sauh/internal/core/sdn"
)

// Taps returns the names of the guests' taps and of the ports of VLAN networks, by bridge.
func Taps() (map[string][]string, error) {
	links, err := netlink.LinkList()
	if err != nil {
		return nil, fmt.Errorf("list the network interfaces: %w", err)
	}
	names, out := map[int]string{}, map[string][]string{}
	for _, l := range links {
		names[l.Attrs().Index] = l.Attrs().Name
	}
	for _, l := range links {
		if a := l.Attrs(); (netconf.IsTap(a.Name) || strings.HasPrefix(a.Name, sdn.VLANPort)) && a.MasterIndex != 0 {
			out[names[a.MasterIndex]] = append(out[names[a.MasterIndex]], a.Name)
		}
	}
	return out, nil
}

// Remove deletes devices, and addresses and default routes by device. What does not exist is no error, and an error
// does not stop the rest.
func Remove(links []string, addresses map[string][]netip.Prefix, gateways map[string][]netip.Addr) error {
	var errs []error
	on := func(name, what string, remove func(netlink.Link) error) {
		link, err := netlink.LinkByName(name)
		if err == nil {
			err = remove(link)
		}
		if err != nil && !isGone(err) && !errors.Is(err, unix.ESRCH) && !errors.Is(err, unix.EADDRNOTAVAIL) {
			errs = append(errs, fmt.Errorf("remove %s: %w", what, err))
		}
	}
	for name, list := range gateways {
		for _, g := range list {
			on(name, "gateway "+g.String(), func(l netlink.Link) error {
				return netlink.RouteDel(&netlink.Route{LinkIndex: l.Attrs().Index, Gw: g.AsSlice()})
			})
		}
	}
	for name, list := range addresses {
		for _, a := range list {
			on(name, "address "+a.String(), func(l netlink.Link) error {
				mask := net.CIDRMask(a.Bits(), a.Addr().BitLen())
				return netlink.AddrDel(l, &netlink.Addr{IPNet: &net.IPNet{IP: a.Addr().AsSlice(), Mask: mask}})
			})
		}
	}
	for _, name := range links {
		on(name, "interface "+name, removeLink)
	}
	return errors.Join(errs...)
}

// removeLink also enables IPv6 on the ports of a bridge again, where ifupdown2 has disabled it.
func removeLink(link netlink.Link) error {
	all, err := netlink.LinkList()
	if err != nil {
		return err
	}
	if err := netlink.LinkDel(link); err != nil {
		return err
	}
	for _, port := range all {
		if link.Type() == "bridge" && port.Attrs().MasterIndex == link.Attrs().Index {
			// The file is missing on a node without IPv6.
			_ = os.WriteFile(filepath.Join("/proc/sys/net/ipv6/conf", port.Attrs().Name, "disable_ipv6"), []byte("0"),
				0)
		}
	}
	return nil
}
