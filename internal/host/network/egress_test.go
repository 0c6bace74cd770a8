package network

import (
	"net"
	"os"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/testutil"
)

// EgressBlocker is covered by the tests of package guard, the node's self-fencing daemon.

func TestAPacketThatWaitsForAnARPReplyIsDiscarded(t *testing.T) {
	inNamespace(t)
	must(t, netlink.LinkAdd(&netlink.Veth{Name: "near", PeerName: "far"}))
	near := link(t, "near")
	address, err := netlink.ParseAddr("192.0.2.1/24")
	must(t, err)
	must(t, netlink.AddrAdd(near, address))
	// The kernel itself discards the packet if the link is not ready, or when its ARP requests have timed out.
	must(t, os.WriteFile("/proc/sys/net/ipv4/neigh/near/retrans_time_ms", []byte("600000"), 0))
	must(t, netlink.LinkSetUp(link(t, "far")))
	must(t, netlink.LinkSetUp(near))
	testutil.Eventually(t, "the link is up", func() bool { return link(t, "near").Attrs().OperState == netlink.OperUp })

	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM, 0)
	must(t, err)
	defer func() { _ = unix.Close(fd) }()
	queued := func() int {
		n, err := unix.IoctlGetInt(fd, unix.SIOCOUTQ)
		must(t, err)
		return n
	}
	resolved := &netlink.Neigh{
		LinkIndex: near.Attrs().Index, State: netlink.NUD_PERMANENT,
		IP: net.IPv4(192, 0, 2, 3), HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, 3},
	}
	must(t, netlink.NeighAdd(resolved))
	must(t, unix.Sendto(fd, []byte("write"), 0, &unix.SockaddrInet4{Addr: [4]byte{192, 0, 2, 2}, Port: 9}))
	if queued() == 0 {
		t.Fatal("the packet is not queued")
	}
	must(t, DropUnresolved())
	if n := queued(); n != 0 {
		t.Errorf("%d bytes are still queued", n)
	}
	if known, err := Neighbors(); err != nil || len(known["02:00:00:00:00:03"]) != 1 {
		t.Errorf("resolved neighbors: %v, %v; want 192.0.2.3", known, err)
	}
}
