package network

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os/exec"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netns"

	"sauh.dev/sauh/internal/core/firewall"
)

// enterNode gives the test's own namespace an address on the bridge, and returns it as a host.
func enterNode(t *testing.T) *testHost {
	t.Helper()
	run(t, "link set lo up")
	run(t, "addr add 10.0.0.9/24 dev vmbr0")
	ns, err := netns.Get()
	must(t, err)
	b := &testHost{t: t, ip: "10.0.0.9", work: make(chan func())}
	go func() {
		runtime.LockOSThread() // the thread ends with the goroutine
		if err := netns.Set(ns); err != nil {
			t.Error(err)
		}
		_ = ns.Close()
		for f := range b.work {
			f()
		}
	}()
	t.Cleanup(func() { close(b.work) })
	return b
}

const enabled = "[OPTIONS]\nenable: 1\n"

func TestNodeRules(t *testing.T) {
	r := newTestbed(t)
	node, member, admin, stranger := enterNode(t), r.other, r.unfiltered, r.guest
	node.listen(22)
	node.listen(80)
	node.listen(3300)
	node.listen(40000)
	var filter NodeFilter
	var migration, ceph []netip.Prefix
	set := func(cluster, host string) {
		t.Helper()
		must(t, filter.Set(t.Context(), parsed(t, firewall.OfCluster, cluster), firewall.Node{
			File: parsed(t, firewall.OfNode, host), Members: []netip.Addr{netip.MustParseAddr(member.ip)},
			Migration: migration, Ceph: ceph,
			Networks: []netip.Prefix{netip.MustParsePrefix(admin.ip + "/32")},
		}))
	}
	set(enabled, "[RULES]\n|IN DROP\n")
	r.want("a node without enabled rules", stranger.reaches(node, 80), true)

	set(enabled+"[RULES]\nIN Ping(ACCEPT)\n", "")
	r.want("a ping that a rule allows", stranger.pings(node), true)
	r.want("the default policy", stranger.reaches(node, 80), false)
	r.want("SSH from elsewhere", stranger.reaches(node, 22), false)
	r.want("SSH from the local network", admin.reaches(node, 22), true)
	r.want("another port from the local network", admin.reaches(node, 80), false)
	r.want("an outgoing connection", node.reaches(stranger, 80), true)
	r.want("bridged traffic", stranger.reaches(admin, 80), true)

	set(enabled+"policy_in: DROP\n[IPSET management]\n10.0.0.1\n", "")
	r.want("SSH from the IP set management", stranger.reaches(node, 22), true)

	const web = enabled + "[RULES]\nIN DROP\n[group web]\nIN HTTP(ACCEPT)\n"
	set(web, "[RULES]\nGROUP web -i vmbr0\n")
	r.want("a node's rule comes before the cluster's", stranger.reaches(node, 80), true)
	set(web, "[RULES]\nGROUP web -i vmbr1\n")
	r.want("a rule for another interface", stranger.reaches(node, 80), false)

	set(enabled, "[RULES]\nIN REJECT\nOUT DROP\n")
	r.want("from a member, despite all rules", member.reaches(node, 80), true)
	r.want("to a member, despite all rules", node.reaches(member, 80), true)
	r.want("loopback", node.reaches(node, 80), true)
	r.want("an outgoing connection that a rule drops", node.reaches(stranger, 80), false)
	set(enabled, "[RULES]\nIN REJECT\n")
	stranger.do(func() {
		if _, err := net.DialTimeout("tcp4", "10.0.0.9:80", time.Minute); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("a rejected connection: %v", err)
		}
	})

	third := []netip.Prefix{netip.MustParsePrefix(stranger.ip + "/32")}
	migration, ceph = third, []netip.Prefix{netip.MustParsePrefix("10.0.0.0/24")}
	set(web, "")
	r.want("migration in its own network", stranger.reaches(node, 40000), true)
	r.want("another port in the migration network", stranger.reaches(node, 80), false)
	r.want("Ceph from a machine in the members' network", stranger.reaches(node, 3300), false)
	ceph = third
	set(web, "")
	r.want("Ceph in its own network", stranger.reaches(node, 3300), true)

	set(web, "[OPTIONS]\nenable: 0\n")
	r.want("a node whose firewall is off", stranger.reaches(node, 80), true)
	set(web, "")
	must(t, ClearNodeFilter(t.Context()))
	if out, _ := exec.Command("nft", "list", "tables").Output(); strings.Contains(string(out), "sauh") {
		t.Errorf("tables are left:\n%s", out)
	}
}

func TestLoggedPacketsNameTheirGuestOrNode(t *testing.T) {
	r := newTestbed(t)
	node := enterNode(t)
	const cluster = enabled + "log_ratelimit: enable=0\n[group web]\nOUT HTTP(DROP) -log warning\n"
	r.set(cluster, enabled+"log_level_in: info\n[RULES]\nGROUP web\n")
	must(t, new(NodeFilter).Set(t.Context(), parsed(t, firewall.OfCluster, cluster),
		firewall.Node{File: parsed(t, firewall.OfNode, "[RULES]\nIN Ping(DROP) -log err\n")}))

	ctx, stop := context.WithCancel(t.Context())
	lines, done := make(chan string, 1000), make(chan error)
	go node.do(func() {
		done <- ReadPacketLog(ctx, func(p firewall.LoggedPacket) {
			e, _ := p.Entry(time.Now())
			lines <- e.Text
		})
	})
	defer func() { stop(); <-done }()
	for want, send := range map[string]traffic{
		`^100 6 tap100i0-IN .* policy DROP: IN=tap100i0 SRC=10.0.0.2 DST=10.0.0.1 LEN=\d+ PROTO=TCP SPT=\d+ ` +
			`DPT=22$`: r.other.reaches(r.guest, 22),
		`^100 4 tap100i0-OUT .* DROP: OUT=tap100i0 SRC=10.0.0.1 DST=10.0.0.2 .* ` +
			`DPT=80$`: r.guest.reaches(r.other, 80),
		`^0 3 host-IN .* DROP: IN=vmbr0 SRC=10.0.0.2 DST=10.0.0.9 LEN=84 PROTO=ICMP TYPE=8 ` +
			`CODE=0$`: r.other.pings(&testHost{
			t: t, ip: node.ip, work: r.other.work, // the node's thread is busy reading the log
		}),
	} {
		var seen []string
		pattern := regexp.MustCompile("(?m)" + want)
		for until := time.Now().Add(time.Minute); !pattern.MatchString(strings.Join(seen, "\n")); {
			if time.Now().After(until) {
				t.Fatalf("no line matches %s in %q", want, seen)
			}
			send(100 * time.Millisecond)
			for len(lines) > 0 {
				seen = append(seen, <-lines)
			}
		}
	}
}
