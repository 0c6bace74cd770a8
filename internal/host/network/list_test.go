package network

import (
	"net"
	"net/netip"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/vishvananda/netlink"
)

func TestInterfacesExcludeGuestDevices(t *testing.T) {
	inNamespace(t)
	ctx := t.Context()
	addBridge(t)
	must(t, EnsureTap(ctx, Tap{Name: "tap100i0", Bridge: "vmbr0", Owner: 1100000100}))
	attrs := netlink.NewLinkAttrs()
	attrs.Name = "eth0"
	must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: attrs, PeerName: "eth1"}))
	must(t, netlink.LinkSetMaster(link(t, "eth0"), link(t, "vmbr0")))
	addr, err := netlink.ParseAddr("192.0.2.11/24")
	must(t, err)
	must(t, netlink.AddrAdd(link(t, "vmbr0"), addr))
	must(t, netlink.RouteAdd(&netlink.Route{LinkIndex: link(t, "vmbr0").Attrs().Index, Gw: []byte{192, 0, 2, 1}}))

	got, err := Interfaces(ctx)
	must(t, err)
	want := []Interface{
		{Name: "eth0", Kind: "eth", MTU: 1500},
		{Name: "eth1", Kind: "eth", MTU: 1500},
		{
			Name: "vmbr0", Kind: "bridge", Up: true, MTU: 1500, Ports: []string{"eth0"},
			Addresses: []netip.Prefix{netip.MustParsePrefix("192.0.2.11/24")},
			Gateways:  []netip.Addr{netip.MustParseAddr("192.0.2.1")},
		},
	}
	if diff := cmp.Diff(want, got, cmpopts.EquateComparable(netip.Prefix{}, netip.Addr{})); diff != "" {
		t.Error(diff)
	}
}

// Not every test kernel can create these.
func TestDescribeReportsVLANParentAndBondMode(t *testing.T) {
	names := map[int]string{1: "eno1"}
	vlan := describe(&netlink.Vlan{Name: "eno1.7", ParentIndex: 1, VlanId: 7}, names)
	bond := describe(&netlink.Bond{Name: "bond0", Mode: netlink.BOND_MODE_802_3AD}, names)
	want := []*Interface{
		{Name: "eno1.7", Kind: "vlan", Tag: 7, Parent: "eno1"}, {Name: "bond0", Kind: "bond", Mode: "802.3ad"},
	}
	if diff := cmp.Diff(want, []*Interface{vlan, bond}); diff != "" {
		t.Error(diff)
	}
}

func TestOtherKindsAreUnknownAndTapsAreLeftOut(t *testing.T) {
	dummy := describe(&netlink.Dummy{Name: "dummy0", Flags: net.FlagUp}, nil)
	tap := describe(&netlink.Tuntap{Name: "tap100i0"}, nil)
	if diff := cmp.Diff([]*Interface{{Name: "dummy0", Kind: "unknown", Up: true}, nil},
		[]*Interface{dummy, tap}); diff != "" {
		t.Error(diff)
	}
}
