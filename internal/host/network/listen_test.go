package network

import (
	"net"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/testutil"
)

func TestAListenerOnAnAbsentAddressAcceptsConnectionsWhenTheAddressAppears(t *testing.T) {
	inNamespace(t)
	must(t, netlink.LinkSetUp(link(t, "lo")))
	for at, prefix := range map[string]string{"10.9.0.1:8006": "10.9.0.1/32", "[fd00::1]:8006": "fd00::1/128"} {
		ln, err := ListenTCP(t.Context(), at)
		must(t, err)
		addr, err := netlink.ParseAddr(prefix)
		must(t, err)
		addr.Flags = unix.IFA_F_NODAD
		must(t, netlink.AddrAdd(link(t, "lo"), addr))
		testutil.Eventually(t, "a connection to "+at, func() bool {
			conn, err := net.Dial("tcp", at)
			return err == nil && conn.Close() == nil
		})
		must(t, ln.Close())
	}
}
