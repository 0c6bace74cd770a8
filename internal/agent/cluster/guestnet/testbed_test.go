package guestnet

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/vnet"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

// machine is a network namespace.
type machine struct {
	t  testing.TB
	ns *os.File
	// nsMu keeps ns open. A name lookup can continue after its timeout.
	nsMu sync.RWMutex
}

func newMachine(t testing.TB) *machine {
	m := &machine{t: t}
	testutil.Must(t, sys.OnThread(func() (err error) {
		if err = unix.Unshare(unix.CLONE_NEWNET); err == nil {
			m.ns, err = os.Open("/proc/thread-self/ns/net")
		}
		return err
	}))
	t.Cleanup(func() {
		m.nsMu.Lock()
		defer m.nsMu.Unlock()
		m.ns.Close()
	})
	m.sh("echo 0 >/proc/sys/net/ipv4/ip_forward; echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter; ip link set lo up")
	return m
}

func (m *machine) path() string { return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), m.ns.Fd()) }

func (m *machine) do(f func() error) error {
	m.nsMu.RLock()
	defer m.nsMu.RUnlock()
	return sys.InNamespaces([]*os.File{m.ns}, f)
}

func (m *machine) sh(format string, args ...any) string {
	m.t.Helper()
	var out []byte
	testutil.Must(m.t, m.do(func() (err error) {
		out, err = sys.Output(context.Background(), "sh", "-ec", fmt.Sprintf(format, args...))
		return err
	}))
	return string(out)
}

// plug connects a new interface of the machine to a bridge of another.
func (m *machine) plug(name string, to *machine, bridge, port string) {
	m.sh("ip link add name %s up type veth peer name %s netns %s", name, port, to.path())
	to.sh("ip link set dev %s master %s up", port, bridge)
}

// serve starts a server that sends each client its address, and then echoes.
func (m *machine) serve(ports ...int) {
	for _, port := range ports {
		var l net.Listener
		testutil.Must(m.t, m.do(func() (err error) {
			l, err = new(net.ListenConfig).Listen(m.t.Context(), "tcp4", fmt.Sprint(":", port))
			return err
		}))
		m.t.Cleanup(func() { l.Close() })
		go func() {
			for c, err := l.Accept(); err == nil; c, err = l.Accept() {
				go func() {
					defer c.Close()
					fmt.Fprintf(c, "%-16s", c.RemoteAddr().(*net.TCPAddr).IP)
					_, _ = io.Copy(c, c)
				}()
			}
		}()
	}
}

// connect returns a connection to a server, and the client's address as the server sees it.
func (m *machine) connect(address string) (net.Conn, string) {
	m.t.Helper()
	var c net.Conn
	testutil.Must(m.t, m.do(func() (err error) {
		c, err = (&net.Dialer{Timeout: 20 * time.Second}).DialContext(m.t.Context(), "tcp4", address)
		return err
	}))
	m.t.Cleanup(func() { c.Close() })
	return c, strings.TrimSpace(string(receive(m.t, c, 16)))
}

func receive(t testing.TB, c net.Conn, n int) []byte {
	t.Helper()
	testutil.Must(t, c.SetDeadline(time.Now().Add(20*time.Second)))
	data := make([]byte, n)
	testutil.Value(io.ReadFull(c, data))(t)
	return data
}

// wantEcho checks a connection with more than one full packet in each direction.
func wantEcho(t testing.TB, c net.Conn) {
	t.Helper()
	testutil.Must(t, c.SetDeadline(time.Time{}))
	testutil.Value(c.Write(make([]byte, 20000)))(t)
	receive(t, c, 20000)
}

// wantBlocked checks that none of the servers can be reached. It reads each socket's state after the wait, so a slow
// machine gives a connection more time, not less.
func (m *machine) wantBlocked(addresses ...string) {
	m.t.Helper()
	sockets := map[string]int{}
	for _, address := range addresses {
		testutil.Must(m.t, m.do(func() (err error) {
			sockets[address], err = unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
			return err
		}))
		to := netip.MustParseAddrPort(address)
		_ = unix.Connect(sockets[address], &unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())})
	}
	time.Sleep(300 * time.Millisecond)
	for address, socket := range sockets {
		if _, err := unix.Getpeername(socket); err == nil {
			m.t.Errorf("reached %s", address)
		}
		testutil.Must(m.t, unix.Close(socket))
	}
}

// testbed is a cluster whose nodes are network namespaces. Its router has 10.10.1.254, and leads to the outside.
type testbed struct {
	*cluster

	router, outside *machine
	machines        map[string]*machine
	dir             string
}

func newTestbed(t testing.TB) *testbed {
	if !testutil.Privileged() {
		t.Skip("needs privileges to create a network namespace")
	}
	for _, program := range []string{"dnsmasq", "nft", "busybox"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("%s is not installed", program)
		}
	}
	s := &testbed{router: newMachine(t), outside: newMachine(t), machines: map[string]*machine{}}
	s.dir = testutil.Value(os.MkdirTemp("", "sauh"))(t)
	t.Cleanup(func() { _ = os.RemoveAll(s.dir) })
	testutil.Must(t, os.Chmod(s.dir, 0o755))
	s.router.sh(
		`for b in lan wan cluster; do ip link add name $b up type bridge; done; echo 1 >/proc/sys/net/ipv4/ip_forward
		ip addr add 10.10.1.254/24 dev lan; ip addr add 192.0.2.1/24 dev wan`,
	)
	s.outside.plug("eth0", s.router, "wan", "outside")
	s.outside.sh("for a in 10 20; do ip addr add 192.0.2.$a/24 dev eth0; done; ip route add default via 192.0.2.1")
	s.cluster = newCluster(t, func(node string) func(context.Context, vnet.Spec) map[string]error {
		m, host := newMachine(t), &vnet.Host{Dir: filepath.Join(s.dir, node)}
		s.machines[node] = m
		m.plug("eth0", s.router, "lan", node+"-lan")
		m.plug("eth1", s.router, "cluster", node+"-cluster")
		m.sh(`ip link add name vmbr0 up type bridge; ip link set eth0 master vmbr0; ip addr add 10.10.1.%s/24 dev vmbr0
			ip addr add 10.10.2.%[1]s/24 dev eth1; ip route add default via 10.10.1.254`, node[1:])
		set := func(ctx context.Context, spec vnet.Spec) (problems map[string]error) {
			_ = m.do(func() error { problems = host.Set(ctx, spec); return nil })
			return problems
		}
		t.Cleanup(func() { set(context.Background(), vnet.Spec{}) })
		return set
	})
	return s
}

// fakeGuest is a namespace with a NIC, and a server on port 22.
type fakeGuest struct {
	*machine

	id      model.VMID
	address netip.Addr
	network string
	options string // the options in the DHCP reply
}

func (g fakeGuest) server() string { return g.address.String() + ":22" }

func (s *testbed) plugGuest(node string, id model.VMID, network string) fakeGuest {
	g := fakeGuest{machine: newMachine(s.t), id: id, network: network}
	g.plug("eth0", s.machines[node], network, qemu.TapName(id, 0))
	g.sh("ip link set eth0 address %s", macOf(id))
	g.serve(22)
	return g
}

// boot creates a guest that configures itself by DHCP.
func (s *testbed) boot(node string, id model.VMID, name, network, more string) fakeGuest {
	s.t.Helper()
	s.create(node, id, name, network, more)
	address := s.start(node, id)
	g := s.plugGuest(node, id, network)
	script := filepath.Join(s.dir, "configure")
	testutil.Must(s.t, os.WriteFile(script, []byte(`#!/bin/sh
[ "$1" = bound ] || exit 0
ip link set eth0 mtu $mtu; ip addr add $ip/$mask dev eth0
[ -z "$router" ] || ip route add default via $router
echo "$ip router=$router dns=$dns domain=$domain mtu=$mtu"
`), 0o755))
	got, options, _ := strings.Cut(g.sh("busybox udhcpc -fqn -t 20 -T 1 -i eth0 -s %s", script), " ")
	if got != address.String() {
		s.t.Fatalf("DHCP gave %s, want %s", got, address)
	}
	g.address, g.options = address, strings.TrimSpace(options)
	return g
}

// migrate moves a guest's NIC to another node and announces it, as QEMU does.
func (s *testbed) migrate(g fakeGuest, from, to string) {
	port := qemu.TapName(g.id, 0)
	s.put(model.IntentPrefix+g.id.String(), model.Intent{Source: from, Target: to})
	testutil.Must(s.t, s.nodes[to].Ready(s.t.Context(), g.id))
	s.machines[from].sh("ip link set %s netns %s", port, s.machines[to].path())
	s.machines[to].sh("ip link set %s master %s up", port, g.network)
	s.move(g.id, from, to)
	g.sh("busybox arping -q -U -c 1 -w 1 -I eth0 %s || true", g.address)
}

// lookup resolves a name through the guest's gateway.
func (g fakeGuest) lookup(name, server string) string {
	resolver := net.Resolver{PreferGo: true, Dial: func(
		ctx context.Context, network, _ string,
	) (c net.Conn, err error) {
		err = g.do(func() error { c, err = new(net.Dialer).DialContext(ctx, network, server+":53"); return err })
		return c, err
	}}
	found, _ := resolver.LookupNetIP(testutil.Context(g.t, 2*time.Second), "ip4", name)
	if len(found) != 1 {
		return ""
	}
	return found[0].Unmap().String()
}
