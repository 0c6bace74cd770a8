package network

import (
	"net"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// The guard's tests cover EgressBlocker.

func TestAPacketThatWaitsForAnARPReplyIsDiscarded(t *testing.T) {
	inNamespace(t)
	must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "near"}, PeerName: "far"}))
	near := link(t, "near")
	address, err := netlink.ParseAddr("192.0.2.1/24")
	must(t, err)
	must(t, netlink.AddrAdd(near, address))
	must(t, netlink.LinkSetUp(near))
	must(t, netlink.LinkSetUp(link(t, "far")))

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
		t.Skip("the kernel discarded the packet before the test could")
	}
	must(t, DropUnresolved())
	if n := queued(); n != 0 {
		t.Errorf("%d bytes are still queued", n)
	}
	if known, err := Neighbors(); err != nil || len(known["02:00:00:00:00:03"]) != 1 {
		t.Errorf("resolved neighbors: %v, %v; want 192.0.2.3", known, err)
	}
}
