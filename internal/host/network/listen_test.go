package network

import (
	"context"
	"errors"
	"net"
	"syscall"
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

func TestClosingAListenerFreesItsPortAlthoughAChildHasTheSocket(t *testing.T) {
	for name, listen := range map[string]func(context.Context, string) (net.Listener, error){
		"Listen": Listen, "ListenTCP": ListenTCP, "ListenFloating": ListenFloating,
	} {
		ln := testutil.Value(listen(t.Context(), "127.0.0.1:0"))(t)
		var inherited int // as between a child's fork and its exec
		raw := testutil.Value(ln.(syscall.Conn).SyscallConn())(t)
		must(t, raw.Control(func(fd uintptr) {
			inherited = testutil.Value(unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0))(t)
		}))
		accepted := make(chan error)
		go func() { _, err := ln.Accept(); accepted <- err }()
		must(t, ln.Close())
		if err := <-accepted; !errors.Is(err, net.ErrClosed) {
			t.Errorf("%s: Accept returned %v", name, err)
		}
		if again, err := listen(t.Context(), ln.Addr().String()); err != nil {
			t.Errorf("%s: %v", name, err)
		} else {
			must(t, again.Close())
		}
		must(t, unix.Close(inherited))
	}
}
