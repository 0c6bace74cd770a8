package lab

import (
	"io"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// servePeerAddress responds to each connection with the client's address, and returns the port.
func servePeerAddress(t *testing.T, l net.Listener) string {
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			io.WriteString(c, c.RemoteAddr().(*net.TCPAddr).IP.String())
			c.Close()
		}
	}()
	return strconv.Itoa(l.Addr().(*net.TCPAddr).Port)
}

// seenAs returns the address that a servePeerAddress server sees, or "" if the node cannot reach it.
func seenAs(t *testing.T, r *Lab, node, address string) (peer string) {
	t.Helper()
	testutil.Must(t, r.InNetwork(t.Context(), node, func() error {
		if c, err := net.DialTimeout("tcp4", address, 2*time.Second); err == nil {
			defer c.Close()
			text, _ := io.ReadAll(c)
			peer = string(text)
		}
		return nil
	}))
	return peer
}

func TestNodesReachExternalNetworkOnlyAfterAddOutside(t *testing.T) {
	t.Parallel()
	r := newLab(t, 1)
	if route := sh(t, r, "n1", "ip route show default"); route != "" {
		t.Errorf("a new node has the route %s", route)
	}
	o := testutil.Value(r.AddOutside(t.Context()))(t)
	defer o.Close()
	server := net.JoinHostPort(OutsideAddress, servePeerAddress(t, testutil.Value(o.Listen(0))(t)))
	reachable := func() bool { return seenAs(t, r, "n1", server) == MgmtAddress(1) }
	testutil.Eventually(t, "n1 reaches the outside", reachable)
	power(t, r, "n1", PowerCycle)
	testutil.Eventually(t, "n1 reaches the outside after a power cycle", reachable)
	testutil.Must(t, o.Do(func() error {
		if routes, err := netlink.RouteGet(net.ParseIP("10.10.10.5")); err == nil {
			t.Errorf("the outside has a route to other networks: %v", routes)
		}
		return nil
	}))
}

// A namespace without any connection plays the host, so that nothing leaves the test.
func TestUplinkReachesHostNetworkButNotLoopback(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("slirp4netns"); err != nil {
		t.Skip("needs slirp4netns")
	}
	r := newLab(t, 1)
	host := testutil.Value(newNetworkNamespace())(t)
	defer host.Close()
	onHost := func(f func() error) { testutil.Must(t, sys.InNamespaces([]*os.File{host}, f)) }
	const hostAddress, hostLoopback = "198.51.100.1", "10.10.3.2" // the second is slirp4netns's alias of 127.0.0.1
	var l net.Listener
	onHost(func() error { return bringUp("lo", hostAddress) })
	onHost(func() (err error) {
		l, err = net.Listen("tcp4", ":0")
		return err
	})
	port := servePeerAddress(t, l)
	resolver := sh(t, r, "n1", "cat /etc/resolv.conf || true")
	for range 2 {
		onHost(func() error { return r.SetInternet(t.Context(), true) })
	}
	testutil.Eventually(t, "n1 reaches the host", func() bool { return seenAs(t, r, "n1", hostAddress+":"+port) != "" })
	if seenAs(t, r, "n1", hostLoopback+":"+port) != "" {
		t.Error("n1 reaches the host's loopback")
	}
	if got := sh(t, r, "n1", "cat /etc/resolv.conf"); !strings.Contains(got, internetNameserver) {
		t.Errorf("the node's resolv.conf is %q", got)
	}
	onHost(func() error {
		links, err := netlink.LinkList()
		if len(links) != 1 {
			t.Errorf("the host has %d interfaces, want only lo", len(links))
		}
		return err
	})
	testutil.Must(t, r.SetInternet(t.Context(), false))
	if r.ServiceRunning(internetService) || seenAs(t, r, "n1", hostAddress+":"+port) != "" {
		t.Error("the uplink is still open")
	}
	if got := sh(t, r, "n1", "ip route show default; cat /etc/resolv.conf || true"); got != resolver {
		t.Errorf("the node's default route and resolv.conf are %q, want %q", got, resolver)
	}
}
