package network

import (
	"errors"
	"net"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/testutil"
)

func TestMutedContainerSendsNothingAndOthersAreUnaffected(t *testing.T) {
	inNamespace(t)
	const protocol = 0x8888 // an unused EtherType that is the same in both byte orders
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM, protocol)
	must(t, err)
	defer func() { _ = unix.Close(fd) }()
	for _, id := range []string{"100", "1000"} {
		must(t, netlink.LinkAdd(&netlink.Veth{Name: "veth" + id + "i0", PeerName: id}))
		must(t, netlink.LinkSetUp(link(t, "veth"+id+"i0")))
		must(t, netlink.LinkSetUp(link(t, id)))
		testutil.Eventually(t, "the link is up", func() bool { return link(t, id).Attrs().OperState == netlink.OperUp })
	}
	send := func(from, text string) {
		to := &unix.SockaddrLinklayer{Protocol: protocol, Ifindex: link(t, from).Attrs().Index, Halen: 6}
		copy(to.Addr[:], net.HardwareAddr{255, 255, 255, 255, 255, 255})
		must(t, unix.Sendto(fd, []byte(text), 0, to))
	}
	receive := func(want string) {
		t.Helper()
		must(t, unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: 60}))
		buf := make([]byte, 64)
		n, err := unix.Read(fd, buf)
		for errors.Is(err, unix.EINTR) {
			n, err = unix.Read(fd, buf)
		}
		must(t, err)
		if got := string(buf[:n]); got != want {
			t.Fatalf("received %q, want %q", got, want)
		}
	}
	for range 2 {
		must(t, MuteContainers(map[string]bool{"100": true}))
	}
	send("100", "muted")
	send("1000", "other")
	receive("other")
	must(t, MuteContainers(map[string]bool{"100": false, "1000": false}))
	send("100", "unmuted")
	receive("unmuted")
}
