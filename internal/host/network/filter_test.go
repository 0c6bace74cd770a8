package network

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
)

// testHost is a simulated machine on vmbr0: a network namespace in which functions can run.
type testHost struct {
	t    *testing.T
	ip   string
	work chan func()
}

// do runs f in the host's namespace and returns when it is done.
func (b *testHost) do(f func()) {
	done := make(chan struct{})
	b.work <- func() { defer close(done); f() }
	<-done
}

// attachHost connects a new host to the bridge. tap is the name of the node's end.
func attachHost(t *testing.T, tap, mac, ip string) *testHost {
	t.Helper()
	b := &testHost{t: t, ip: ip, work: make(chan func())}
	ready := make(chan netns.NsHandle)
	go func() {
		runtime.LockOSThread() // never unlocked
		ns, err := netns.New()
		if err != nil {
			t.Error(err)
		}
		ready <- ns
		for f := range b.work {
			f()
		}
	}()
	ns := <-ready
	t.Cleanup(func() { close(b.work); _ = ns.Close() })
	run(t, "link add "+tap+" type veth peer name eth0 address "+mac)
	must(t, netlink.LinkSetNsFd(link(t, "eth0"), int(ns)))
	run(t, "link set "+tap+" master vmbr0 up")
	b.do(func() {
		run(t, "link set lo up")
		run(t, "link set eth0 up")
		run(t, "addr add "+ip+"/24 dev eth0")
	})
	return b
}

func run(t *testing.T, command string) {
	t.Helper()
	if out, err := exec.Command("ip", strings.Fields(command)...).CombinedOutput(); err != nil {
		t.Errorf("ip %s: %v: %s", command, err, out)
	}
}

const chunk = 1 << 16

// traffic reports whether something gets through the firewall within the timeout.
type traffic func(timeout time.Duration) bool

// listen runs a TCP echo server.
func (b *testHost) listen(port int) {
	b.t.Helper()
	b.do(func() {
		l, err := net.Listen("tcp4", fmt.Sprintf("%s:%d", b.ip, port))
		if err != nil {
			b.t.Error(err)
			return
		}
		b.t.Cleanup(func() { _ = l.Close() })
		go func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				go func() {
					buf := make([]byte, chunk)
					for {
						n, err := c.Read(buf)
						if err != nil {
							return
						}
						_, _ = c.Write(buf[:n])
					}
				}()
			}
		}()
	})
}

// dial connects to another host, or returns nil if it does not respond.
func (b *testHost) dial(to *testHost, port int) net.Conn { return b.dialWithin(to, port, time.Minute) }

func (b *testHost) reaches(to *testHost, port int) traffic {
	return func(timeout time.Duration) bool { return b.dialWithin(to, port, timeout) != nil }
}

func (b *testHost) dialWithin(to *testHost, port int, timeout time.Duration) (c net.Conn) {
	b.do(func() { c, _ = net.DialTimeout("tcp4", fmt.Sprintf("%s:%d", to.ip, port), timeout) })
	if c != nil {
		b.t.Cleanup(func() { _ = c.Close() })
	}
	return c
}

func echoes(c net.Conn) traffic {
	return func(timeout time.Duration) bool {
		_ = c.SetDeadline(time.Now().Add(timeout))
		_, _ = c.Write([]byte("x"))
		n, _ := c.Read(make([]byte, 10))
		return n > 0
	}
}

func (b *testHost) pings(to *testHost) traffic {
	// otherwise the kernel waits a second for the reply to a request that earlier rules dropped
	for _, x := range []*testHost{to, b} {
		x.do(func() { run(b.t, "neigh flush all") })
	}
	return func(timeout time.Duration) (ok bool) {
		b.do(func() { ok = exec.Command("ping", "-c1", "-W", fmt.Sprint(timeout.Seconds()), to.ip).Run() == nil })
		return ok
	}
}

func parsed(t *testing.T, kind firewall.Kind, text string) *firewall.File {
	t.Helper()
	f, err := firewall.Parse(kind, []byte(text))
	if err != nil {
		t.Fatalf("%v in\n%s", err, text)
	}
	return f
}

// testbed has a guest with a filtered NIC, one with an unfiltered NIC, and another machine, on one bridge.
type testbed struct {
	t                        *testing.T
	filter                   Filter
	guest, other, unfiltered *testHost
	arrived                  bool
}

func newTestbed(t *testing.T) *testbed {
	t.Helper()
	inNamespace(t)
	if _, err := exec.LookPath("nft"); err != nil {
		t.Skip("needs nft: apt install nftables")
	}
	if out, err := exec.Command("nft", "-c", "add table bridge probe").CombinedOutput(); err != nil {
		t.Skipf("needs a kernel with nftables for bridges: %s", out)
	}
	addBridge(t)
	if err := os.WriteFile(bridgeSettings+"bridge-nf-call-iptables", []byte("0"), 0); err != nil &&
		!errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err) // as on a node that enables it for no other bridge
	}
	r := &testbed{
		t: t, guest: attachHost(t, "tap100i0", "bc:24:11:00:00:01", "10.0.0.1"),
		other:      attachHost(t, "eth9", "02:00:00:00:00:02", "10.0.0.2"),
		unfiltered: attachHost(t, "tap101i0", "bc:24:11:00:00:03", "10.0.0.3"),
	}
	for _, b := range []*testHost{r.guest, r.other, r.unfiltered} {
		b.listen(22)
		b.listen(80)
	}
	return r
}

func (r *testbed) set(cluster, guest string) {
	r.t.Helper()
	must(r.t, r.filter.Set(r.t.Context(), parsed(r.t, firewall.OfCluster, cluster), []firewall.Guest{{
		VMID: model.VMID(100), File: parsed(r.t, firewall.OfGuest, guest), Arrived: r.arrived,
		NICs: []firewall.NIC{{Name: "net0", Tap: "tap100i0", Bridge: "vmbr0", MAC: "BC:24:11:00:00:01"}},
	}}))
}

// want waits long for traffic that should pass, and only briefly for traffic that should not.
func (r *testbed) want(what string, try traffic, want bool) {
	r.t.Helper()
	timeout := 300 * time.Millisecond
	if want {
		timeout = time.Minute
	}
	if got := try(timeout); got != want {
		r.t.Errorf("%s: %v, want %v", what, got, want)
	}
}

func TestGuestTrafficFollowsItsRules(t *testing.T) {
	r := newTestbed(t)
	const on = "[OPTIONS]\nenable: 1\n"
	r.set("", on)
	r.want("the cluster's firewall is off, port 80", r.other.reaches(r.guest, 80), true)
	before := r.other.dial(r.guest, 80)
	r.set(on, "[RULES]\nIN DROP\n")
	r.want("the guest's firewall is off, port 80", r.other.reaches(r.guest, 80), true)

	r.set(on, on+"log_level_in: info\n[RULES]\nIN SSH(ACCEPT) -log info\n")
	r.want("port 22, which a rule allows", r.other.reaches(r.guest, 22), true)
	r.want("port 80, which no rule allows", r.other.reaches(r.guest, 80), false)
	r.want("a ping", r.other.pings(r.guest), false)
	r.want("a ping from the guest", r.guest.pings(r.other), true)
	r.want("a connection opened by the guest", r.guest.reaches(r.other, 80), true)
	r.want("port 80 of a NIC without firewall=1", r.other.reaches(r.unfiltered, 80), true)
	r.want("port 80 of the guest from there", r.unfiltered.reaches(r.guest, 80), false)

	old := r.other.dial(r.guest, 22)
	r.set(on, on+"policy_out: DROP\n")
	r.want("port 22 after its rule was removed", r.other.reaches(r.guest, 22), false)
	r.want("a ping from the guest with policy_out DROP", r.guest.pings(r.other), false)
	r.want("an existing connection", echoes(old), true)
	r.set("", on)
	r.want("port 80 when the cluster's firewall is off again", r.other.reaches(r.guest, 80), true)
	r.want("a connection that predates the firewall", echoes(before), true)
	if out, _ := exec.Command("nft", "list", "tables").Output(); strings.Contains(string(out), "sauh") {
		t.Errorf("tables are left:\n%s", out)
	}
}

func TestGuestCannotSpoofAddresses(t *testing.T) {
	r := newTestbed(t)
	const on = "[OPTIONS]\nenable: 1\n"
	own := on + "policy_in: ACCEPT\n[IPSET ipfilter-net0]\n10.0.0.1\n"
	r.set(on, own)
	r.want("its own addresses", r.guest.pings(r.other), true)
	r.guest.do(func() { run(t, "addr del 10.0.0.1/24 dev eth0"); run(t, "addr add 10.0.0.7/24 dev eth0") })
	r.want("another IP address", r.guest.pings(r.other), false)
	r.set(on, on)
	r.want("another IP address without ipfilter", r.guest.pings(r.other), true)
	r.guest.do(func() { run(t, "link set eth0 address 02:00:00:00:00:99") })
	r.want("another MAC", r.guest.pings(r.other), false)
	r.set(on, on+"macfilter: 0\n")
	r.want("another MAC without macfilter", r.guest.pings(r.other), true)
}

func TestConnectionsSurviveIncomingMigration(t *testing.T) {
	r := newTestbed(t)
	const on = "[OPTIONS]\nenable: 1\n"
	c := r.other.dial(r.guest, 80) // not tracked yet, as on a migration target
	if c == nil {
		t.Fatal("no connection")
	}
	r.arrived = true
	r.set(on, on+"policy_out: DROP\n")
	r.want("the connection", echoes(c), true)
	r.want("a new one", r.other.reaches(r.guest, 80), false)
	r.arrived = false
	r.set(on, on+"policy_out: DROP\n")
	r.want("the connection later", echoes(c), true)
}

func TestConnectionsInVLANAreTracked(t *testing.T) {
	r := newTestbed(t)
	for _, tap := range []string{"tap100i0", "eth9"} {
		must(t, setTapFilter(link(t, tap), Tap{Name: tap, Tag: 5}))
	}
	const on = "[OPTIONS]\nenable: 1\n"
	must(t, r.filter.Set(t.Context(), parsed(t, firewall.OfCluster, on), []firewall.Guest{{
		VMID: 100, File: parsed(t, firewall.OfGuest, on),
		NICs: []firewall.NIC{{Name: "net0", Tap: "tap100i0", Bridge: "vmbr0", MAC: "BC:24:11:00:00:01", Tagged: true}},
	}}))
	r.want("a connection opened by the guest", r.guest.reaches(r.other, 80), true)
	r.want("one that it does not", r.other.reaches(r.guest, 80), false)
	r.want("a ping", r.other.pings(r.guest), false)
	must(t, r.filter.Set(t.Context(), parsed(t, firewall.OfCluster, on), []firewall.Guest{{
		VMID: 100, File: parsed(t, firewall.OfGuest, on+"[RULES]\nIN Ping(ACCEPT)\n"),
		NICs: []firewall.NIC{{Name: "net0", Tap: "tap100i0", Bridge: "vmbr0", MAC: "BC:24:11:00:00:01", Tagged: true}},
	}}))
	r.want("a ping that a rule allows", r.other.pings(r.guest), true)
}

// The node tracked the connection, missed the traffic on another node, and then gets the guest back.
func TestConnectionsSurviveReturnMigration(t *testing.T) {
	r := newTestbed(t)
	const on = "[OPTIONS]\nenable: 1\n"
	r.set(on, on)
	c := r.guest.dial(r.other, 80)
	if c == nil || !echoes(c)(time.Minute) {
		t.Fatal("no connection")
	}
	r.set(on, on+"policy_in: ACCEPT\n")
	run(t, "link set vmbr0 type bridge nf_call_iptables 0") // for kernels without native bridge connection tracking
	must(t, c.SetDeadline(time.Now().Add(time.Minute)))
	for range 200 {
		if _, err := c.Write(make([]byte, chunk)); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(c, make([]byte, chunk)); err != nil {
			t.Fatal(err)
		}
	}
	r.set(on, on)
	r.want("the connection", echoes(c), true)
}

func TestExternallyRemovedRulesAreRestored(t *testing.T) {
	r := newTestbed(t)
	const on = "[OPTIONS]\nenable: 1\n"
	r.set(on, on)
	if out, err := exec.Command("nft", "flush", "ruleset").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	r.filter.seen = time.Time{} // as after recheckInterval
	r.set(on, on)
	r.want("port 80, which no rule allows", r.other.reaches(r.guest, 80), false)
}
