package network

import (
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/testutil"
)

func TestAnAnnouncementReplacesANeighborsOldMACAddress(t *testing.T) {
	away := neighbours(t, "10.9.0.1", "10.9.0.2")
	neighbor := testutil.Value(netlink.NewHandleAt(away))(t)
	defer neighbor.Close()
	own, peer := link(t, "eth0"), testutil.Value(neighbor.LinkByName("peer0"))(t).Attrs().Index
	v6 := testutil.Value(netlink.ParseAddr("fd00::1/64"))(t)
	v6.Flags = unix.IFA_F_NODAD
	must(t, netlink.AddrAdd(own, v6))
	for _, text := range []string{"10.9.0.1", "fd00::1"} {
		addr := netip.MustParseAddr(text)
		must(t, neighbor.NeighSet(&netlink.Neigh{
			LinkIndex: peer, IP: addr.AsSlice(), State: netlink.NUD_REACHABLE,
			HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, 1},
		}))
		testutil.Eventually(t, "the neighbor has the new MAC address of "+text, func() bool {
			if err := Announce(addr); err != nil {
				t.Log(err) // the link may not be ready yet
			}
			entries := testutil.Value(neighbor.NeighList(peer, netlink.FAMILY_ALL))(t)
			return slices.ContainsFunc(entries, func(n netlink.Neigh) bool {
				return n.IP.Equal(addr.AsSlice()) && slices.Equal(n.HardwareAddr, own.Attrs().HardwareAddr)
			})
		})
	}
}
