package vnet

import (
	"bytes"
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/sdn"
)

func tunnelPort(n Network) int { return cmp.Or(n.Port, sdn.VXLANPort) }

// ensureTunnel connects the bridge to those on the other endpoints.
func ensureTunnel(n Network, bridge netlink.Link, local netip.Addr, mtu int) error {
	want := &netlink.Vxlan{
		LinkAttrs: attributes(sdn.TunnelDevice+n.Name, mtu), VxlanId: n.Tag, SrcAddr: local.AsSlice(),
		Port: tunnelPort(n), Learning: true, UDPCSum: true,
	}
	// The kernel drops frames that arrive from a tunnel with the tunnel's own MAC address as their source. So a guest
	// receives frames only from the gateway and the DHCP server of its own node, even on a kernel without nftables for
	// bridges.
	want.HardwareAddr = gatewayMAC(n)
	link, _ := netlink.LinkByName(want.Name) // ensureLink reports errors
	if old, ok := link.(*netlink.Vxlan); ok &&
		(old.VxlanId != want.VxlanId || old.Port != want.Port || !old.SrcAddr.Equal(want.SrcAddr)) {
		if err := netlink.LinkDel(old); err != nil {
			return fmt.Errorf("remove tunnel %s: %w", want.Name, err)
		}
	}
	tunnel, err := ensureLink(want, bridge)
	if err != nil {
		return err
	}
	peers := slices.DeleteFunc(slices.Clone(n.Endpoints), func(a netip.Addr) bool { return a == local })
	if err := setPeers(tunnel, peers); err != nil {
		return fmt.Errorf("set the peers of tunnel %s: %w", want.Name, err)
	}
	return nil
}

// setPeers sets where the tunnel sends broadcasts and frames for unknown addresses.
func setPeers(tunnel netlink.Link, peers []netip.Addr) error {
	everyone := make(net.HardwareAddr, 6)
	entry := func(ip net.IP) *netlink.Neigh {
		return &netlink.Neigh{
			LinkIndex: tunnel.Attrs().Index, Family: unix.AF_BRIDGE, Flags: netlink.NTF_SELF,
			State: netlink.NUD_PERMANENT, HardwareAddr: everyone, IP: ip,
		}
	}
	entries, err := netlink.NeighList(tunnel.Attrs().Index, unix.AF_BRIDGE)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if !bytes.Equal(e.HardwareAddr, everyone) {
			continue
		}
		if at := slices.Index(peers, addrOf(e.IP)); at >= 0 {
			peers = slices.Delete(peers, at, at+1)
		} else if err := netlink.NeighDel(entry(e.IP)); err != nil {
			return err
		}
	}
	for _, p := range peers {
		if err := netlink.NeighAppend(entry(p.AsSlice())); err != nil {
			return fmt.Errorf("add %s: %w", p, err)
		}
	}
	return nil
}

func addrOf(ip net.IP) netip.Addr {
	a, _ := netip.AddrFromSlice(ip) // zero if there is none
	return a.Unmap()
}
