package guestnet

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/testutil"
)

func TestAGuestKeepsItsNameAndItsConnectionsWhenItMigrates(t *testing.T) {
	s := newTestbed(t)
	s.apply(private("net", 7, "10.50.0.0/24"))
	web, db := s.boot("n1", 100, "Web.example.org", "net", ""), s.boot("n2", 101, "db", "net", "")
	if want := "router=10.50.0.1 dns=10.50.0.1 domain=net.internal mtu=1450"; web.options != want {
		t.Errorf("DHCP offered %q, want %q", web.options, want)
	}
	s.outside.serve(80)
	forward := testutil.Value(s.nodes["n1"].AddForward(t.Context(), sdn.Forward{
		Protocol: "tcp", VMID: 100, GuestPort: 22,
	}))(t)
	s.reconcile()
	var open []net.Conn
	for i, node := range []string{"n1", "n2", "n3"} {
		if i > 0 {
			s.migrate(web, fmt.Sprint("n", i), node)
		}
		for _, c := range open {
			wantEcho(t, c)
		}
		outgoing, from := web.connect("192.0.2.10:80")
		if want := fmt.Sprint("10.10.1.", i+1); from != want {
			t.Errorf("on %s, the outside sees the guest as %s, want %s", node, from, want)
		}
		neighbor, from := db.connect(web.server())
		if from != db.address.String() {
			t.Errorf("the guest sees its neighbor as %s", from)
		}
		open = append(open, outgoing, neighbor)
		for n := 1; n <= 3; n++ {
			c, _ := s.outside.connect(fmt.Sprintf("10.10.1.%d:%d", n, forward.Port))
			open = append(open, c)
		}
		c, _ := s.machines["n2"].connect(fmt.Sprint("10.10.1.2:", forward.Port))
		open = append(open, c)
		testutil.Eventually(t, "the guests know each other's names", func() bool {
			return db.lookup("web.net.internal.", "10.50.0.1") == web.address.String() &&
				web.lookup("db.net.internal.", "10.50.0.1") == db.address.String()
		})
	}
	got := web.sh("busybox arping -b -w 1 -I eth0 10.50.0.1")
	if counts := regexp.MustCompile(`Sent (\d+) .*\nReceived (\d+) `).FindStringSubmatch(got); counts == nil ||
		len(counts[2]) > len(counts[1]) || counts[2] > counts[1] {
		t.Errorf("want responses only from the guest's own node, got %s", got)
	}
}

func TestFirewallsOfGuestsAndNodesLetTheNetworkWork(t *testing.T) {
	s := newTestbed(t)
	n := private("net", 7, "10.50.0.0/24")
	s.apply(n)
	cluster := testutil.Value(firewall.Parse(firewall.OfCluster, []byte("[OPTIONS]\nenable: 1\npolicy_in: DROP\n")))(t)
	rules := testutil.Value(
		firewall.Parse(firewall.OfGuest, []byte("[OPTIONS]\nenable: 1\n[RULES]\nIN ACCEPT -p tcp -dport 22\n")),
	)(t)
	nic := firewall.NIC{Name: "net0", Tap: "tap100i0", Bridge: "net", MAC: macOf(100)}
	node := firewall.Node{Members: parseAll("10.10.1.1", "10.10.1.2", "10.10.1.3"), Guests: []sdn.Network{n}}
	testutil.Must(t, s.machines["n1"].do(func() error {
		return errors.Join(new(network.NodeFilter).Set(t.Context(), cluster, node),
			new(network.Filter).Set(t.Context(), cluster, []firewall.Guest{
				{VMID: 100, NICs: []firewall.NIC{nic}, File: rules},
			}))
	}))
	g := s.boot("n1", 100, "web", "net", "")
	g.serve(80)
	s.outside.serve(80)
	for port, to := range map[int]int{2222: 22, 8080: 80} {
		testutil.Value(s.nodes["n1"].AddForward(t.Context(), sdn.Forward{
			Protocol: "tcp", Port: port, VMID: 100, GuestPort: to,
		}))(t)
	}
	s.reconcile()
	for client, address := range map[*machine]string{
		g.machine: "192.0.2.10:80", s.outside: "10.10.1.1:2222", s.router: "10.10.1.2:2222",
	} {
		c, _ := client.connect(address)
		wantEcho(t, c)
	}
	testutil.Eventually(t, "DNS responds", func() bool {
		return g.lookup("web.net.internal.", "10.50.0.1") == g.address.String()
	})
	s.outside.wantBlocked("10.10.1.1:8080", "10.10.1.2:8080")
}

func TestGuestsReachNeitherTheClusterNorOtherNetworks(t *testing.T) {
	s := newTestbed(t)
	open, closed := private("open", 7, "10.50.0.0/24"), private("closed", 8, "10.51.0.0/24")
	closed.Subnets[0].SNAT = false
	s.write(map[string][]byte{
		state.StorageCfgKey: []byte("nfs: nas\n\tserver nas.test\n\texport /nas\n\tpath /mnt/nas\n"),
	})
	s.apply(closed, open)
	a, b := s.boot("n1", 100, "a", "open", ""), s.boot("n1", 101, "b", "closed", "")
	if !strings.HasPrefix(b.options, "router= ") {
		t.Errorf("without NAT, DHCP offered %q", b.options)
	}
	b.sh("ip route add default via 10.51.0.1")
	for _, m := range []*machine{s.outside, s.router, s.machines["n1"], s.machines["n2"]} {
		m.serve(80, 2049)
	}
	testutil.Eventually(t, "the NFS server's name is resolved", func() bool {
		return strings.Contains(s.machines["n1"].sh("nft list table inet sauh-net"), "192.0.2.20")
	})
	a.connect("192.0.2.10:80")
	cluster := []string{
		"10.10.1.1:80", "10.10.1.2:80", "10.10.2.1:80", "10.10.2.2:80", "10.50.0.1:80", "10.50.0.254:80",
		"192.0.2.20:80",
	}
	a.wantBlocked(append(cluster, b.server(), "10.10.1.254:80", "192.0.2.10:2049")...)
	b.wantBlocked(append(cluster, a.server(), "192.0.2.10:80")...)
	if got := a.lookup("b.closed.internal.", "10.51.0.1"); got != "" {
		t.Errorf("another network's DNS server answered %s", got)
	}

	// The node has not become a router for other machines.
	s.router.sh("ip route add 10.50.0.0/24 via 10.10.1.1; ip route add 10.10.2.0/24 via 10.10.1.1")
	s.machines["n2"].sh("ip route add 192.0.2.10 via 10.10.2.1")
	s.outside.wantBlocked(a.server(), "10.50.0.1:80", "10.10.2.2:80")
	s.machines["n2"].sh("ip route del 192.0.2.10")

	// A machine that is no peer cannot use the tunnel.
	s.router.sh(`ip link add name vx up type vxlan id 7 dstport 4789 remote 10.10.1.1 local 10.10.1.254
		ip addr add 10.50.0.2/24 dev vx metric 1; ip route del 10.50.0.0/24 via 10.10.1.1`)
	s.router.wantBlocked(a.server())

	open.Subnets[0].Allow = []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0")}
	s.apply(closed, open)
	a.connect("10.10.1.254:80")
	a.wantBlocked(append(cluster, b.server())...)

	only := sdn.Forward{
		Protocol: "tcp", Port: 2222, VMID: 101, GuestPort: 22, Source: netip.MustParsePrefix("192.0.2.0/24"),
	}
	testutil.Value(s.nodes["n3"].AddForward(t.Context(), only))(t)
	s.outside.connect("10.10.1.3:2222")
	s.router.wantBlocked("10.10.1.3:2222")
}

func TestATunnelOverIPv6CarriesFullPacketsOnlyBetweenItsPeers(t *testing.T) {
	s := newTestbed(t)
	n := private("net", 7, "10.50.0.0/24")
	for name, m := range s.machines {
		m.sh("ip addr add fd00::%s/64 dev vmbr0 nodad", name[1:])
		n.Peers = append(n.Peers, netip.MustParseAddr("fd00::"+name[1:]))
	}
	s.apply(n)
	a, b := s.boot("n1", 100, "a", "net", ""), s.boot("n2", 101, "b", "net", "")
	if !strings.HasSuffix(a.options, "mtu=1430") {
		t.Errorf("DHCP offered %q", a.options)
	}
	c, _ := a.connect(b.server())
	wantEcho(t, c)

	s.router.sh(`ip addr add fd00::fe/64 dev lan nodad
		ip link add name vx up type vxlan id 7 dstport 4789 remote fd00::1 local fd00::fe
		ip addr add 10.50.0.2/24 dev vx`)
	s.router.wantBlocked(a.server())
}

func TestAReleasedAddressServesTheNextGuestAtOnce(t *testing.T) {
	s := newTestbed(t)
	n := private("net", 7, "10.50.0.0/24")
	only := netip.MustParseAddr("10.50.0.9")
	n.Type, n.Subnets[0].Ranges = sdn.Simple, []sdn.Range{{Start: only, End: only}}
	s.apply(n)
	s.machines["n1"].connect(s.boot("n1", 100, "first", "net", "").server())
	s.machines["n1"].sh("ip link del tap100i0")
	s.destroy("n1", 100)
	testutil.Eventually(t, "the address is free", func() bool { return len(s.nodes["n1"].Leases()) == 0 })
	s.machines["n1"].connect(s.boot("n1", 101, "second", "net", "").server())
}

func TestVLANNetworksConnectOnlyTheirOwnGuests(t *testing.T) {
	s := newTestbed(t)
	vlan := func(name string, tag int) sdn.Network {
		return sdn.Network{Name: name, Zone: "z", Type: sdn.VLAN, Bridge: "vmbr0", Tag: tag}
	}
	s.apply(vlan("blue", 10), vlan("red", 20))
	a, b, c := s.plugGuest("n1", 100, "blue"), s.plugGuest("n2", 101, "blue"), s.plugGuest("n2", 102, "red")
	for _, g := range []fakeGuest{a, b, c} {
		g.sh("ip addr add 10.10.1.%s/24 dev eth0", g.id)
	}
	s.machines["n1"].serve(22)
	conn, _ := a.connect("10.10.1.101:22")
	wantEcho(t, conn)
	a.wantBlocked("10.10.1.102:22", "10.10.1.1:22")
}

func TestNodeReportsRepairsAndTearsDownItsNetworks(t *testing.T) {
	s := newTestbed(t)
	const describe = "ip -o link | cut -d: -f2; ip route; nft list ruleset; cat /proc/sys/net/ipv4/conf/*/forwarding"
	n1 := s.machines["n1"]
	before := n1.sh(describe)
	s.put(sdn.AppliedKey, sdn.Applied{Networks: []sdn.Network{
		private("net", 7, "10.50.0.0/24"), private("overlap", 8, "10.10.0.0/16"), private("vmbr0", 9, "10.52.0.0/24"),
	}})
	testutil.Eventually(t, "the node reports both problems", func() bool {
		status := testutil.Value(state.Read(t.Context(), s.store, sdn.StatusPrefix+"n1"))(t).Value
		return strings.Contains(string(status), "overlaps an address") &&
			strings.Contains(string(status), "another interface named vmbr0")
	})
	s.apply(private("net", 7, "10.50.0.0/24"))
	pidFile := filepath.Join(s.dir, "n1", "net", "pid")
	n1.sh("kill -KILL $(cat %s); ip link del sauhvx_net; ip link del sauhgw_net", pidFile)
	a, b := s.boot("n1", 100, "a", "net", ""), s.boot("n2", 101, "b", "net", "")
	a.connect(b.server())

	// A temporary overlap removes only the gateway.
	n1.sh("ip addr add 10.50.7.1/16 dev eth1")
	s.boot("n2", 102, "c", "net", "") // any change makes the node check again
	testutil.Eventually(t, "the overlap is reported", func() bool {
		return len(s.nodes["n1"].Apply(t.Context()).Problems) > 0
	})
	n1.sh("ip addr del 10.50.7.1/16 dev eth1")
	s.reconcile()
	a.connect(b.server())
	n1.connect(a.server())

	pid := strings.TrimSpace(string(testutil.Value(os.ReadFile(pidFile))(t)))
	n1.sh("ip link del tap100i0")
	s.apply()
	if after := n1.sh(describe); after != before {
		t.Errorf("the node has\n%s\nwant\n%s", after, before)
	}
	if args, _ := os.ReadFile("/proc/" + pid + "/cmdline"); len(args) > 0 {
		t.Errorf("%q is still running", args)
	}
}

// BenchmarkThroughput compares two guests on different nodes with two on a tunnel that is set up by hand, on nodes
// without any rules.
func BenchmarkThroughput(b *testing.B) {
	plain, managed := newTestbed(b), newTestbed(b)
	for node, peer := range map[string]string{"n1": "2", "n2": "1"} {
		plain.machines[node].sh(`ip link add name net up type bridge
			ip link add name vx up mtu 1450 master net type vxlan id 7 dstport 4789 remote 10.10.1.%s`, peer)
	}
	from, to := plain.plugGuest("n1", 100, "net"), plain.plugGuest("n2", 101, "net")
	for _, g := range []fakeGuest{from, to} {
		g.sh("ip link set eth0 mtu 1450; ip addr add 10.50.0.%s/24 dev eth0", g.id)
	}
	direct, _ := from.connect("10.50.0.101:22")
	managed.apply(private("net", 7, "10.50.0.0/24"))
	ours, _ := managed.boot("n1", 100, "a", "net", "").connect(managed.boot("n2", 101, "b", "net", "").server())
	transfer := func(c net.Conn) func() {
		const blocks, size = 256, 256 << 10
		testutil.Must(b, c.SetDeadline(time.Time{}))
		return func() {
			go func() {
				block := make([]byte, size)
				for range blocks {
					_, _ = c.Write(block)
				}
			}()
			testutil.Value(io.CopyBuffer(struct{ io.Writer }{io.Discard}, io.LimitReader(c, blocks*size),
				make([]byte, size)))(b)
		}
	}
	testutil.Ratio(b, 1/0.9, transfer(direct), transfer(ours))
}
