//go:build room

package labtest

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/testutil"
)

// onDefaultCeph sets Ceph up with the defaults, and returns an HA-managed guest on it.
func (r *room) onDefaultCeph(node string) *guest {
	r.t.Helper()
	r.ownCeph("ceph", "")
	g := r.Guest(160)
	g.storage = "ceph"
	return g.On(node).Protected()
}

func (r *room) mustNotHaveReset() {
	r.t.Helper()
	for _, n := range r.names {
		if resets := r.Node(n).Resets; len(resets) > 0 {
			r.t.Fatalf("%s was reset: %+v", n, resets)
		}
	}
}

// The first outage takes only the quorum, so the guest's connections to Ceph work until the guard blocks them.
func TestTwoMinutesWithoutAnyNetworkOnlyPauseAGuestOnCeph(t *testing.T) {
	r := open(t)
	g := r.onDefaultCeph("n3")
	before, boot := g.QEMU(), g.MustAnswer(patience).BootID
	l, since := g.Ledger(), time.Now()
	r.Signal("n1", agentUnit, syscall.SIGSTOP)
	r.Signal("n2", agentUnit, syscall.SIGSTOP)
	r.waitOut(15 * time.Second)
	r.Logged("n3", guardUnit, since, "guest is now frozen")
	r.Signal("n1", agentUnit, syscall.SIGCONT)
	r.Signal("n2", agentUnit, syscall.SIGCONT)
	r.AllWell()
	l.MustGoOn(patience)

	cut := time.Now()
	for _, n := range r.names {
		r.Cut(n)
	}
	r.waitOut(2 * time.Minute)
	r.mustNotHaveReset()
	r.Logged("n3", guardUnit, cut, "guest is now frozen")
	plugged := time.Now()
	for _, n := range r.names {
		r.Plug(n)
	}
	l.MustGoOn(patience)
	r.Record("networks back, guest on Ceph writes", time.Since(plugged))
	r.AllWell()
	r.Eventually("Ceph is healthy", patience, func() error { return r.cephWhole("n1") })
	l.MustGoOn(patience)
	l.MustBeWhole()
	r.mustNotHaveReset()
	if g.MustAnswer(patience).BootID != boot {
		t.Error("the guest was restarted")
	}
	if ps := g.Processes(since); len(ps) != 1 || ps[0].pid != before.pid {
		t.Errorf("the guest had the process %v, and since then %v", before, ps)
	}
}

// connections lists the guest's established TCP connections on a node as elements of an nftables set (source port,
// destination address and port), and adds up the bytes that wait in them.
func (g *guest) connections(node string) (elements []string, queued int) {
	g.r.t.Helper()
	socket := regexp.MustCompile(`(?m)^ESTAB +\d+ +(\d+) +\S+:(\d+) +(\S+):(\d+) .*cgroup:/sauh/guests/` + g.id.String())
	for _, m := range socket.FindAllStringSubmatch(g.r.Shell(node, "ss -HOtne"), -1) {
		n, _ := strconv.Atoi(m[1])
		elements, queued = append(elements, strings.Join(m[2:], " . ")), queued+n
	}
	return elements, queued
}

// Ceph would reject the old QEMU's writes too, so the test counts packets: with the network back and the process still
// there, none of its connections may reach any node, including its own. The switches drop the packets, because Linux
// soon gives up a connection whose link has no carrier.
func TestAnIsolatedOwnerOnCephIsNotResetAndSendsNothingAfterTheTakeover(t *testing.T) {
	r := open(t)
	owner := r.otherThan(r.Cluster("n1").Manager, "n1")
	g := r.onDefaultCeph(owner)
	r.spare(g.id) // the blocklist can let the guest start elsewhere before the old process is frozen
	old, l := g.QEMU(), g.Ledger()
	nft := func(node, rules string) string { return r.Shell(node, "nft '"+rules+"'") }

	// This keeps the next write in QEMU's socket even if it is for the node's own OSD.
	nft(owner, "table inet stall { chain in { type filter hook input priority 0; "+
		"iifname lo tcp dport { "+cephPorts+" } drop; iifname lo tcp sport { "+cephPorts+" } drop; }; }")
	since := time.Now()
	others := slices.DeleteFunc(slices.Clone(r.names), func(n string) bool { return n == owner })
	testutil.Must(t, r.Partition(t.Context(), lab.Partition{Groups: [][]string{{owner}, others}}))
	r.Logged(owner, guardUnit, since, "guest is now frozen")
	g.MustStartElsewhere(owner, since)

	held, queued := g.connections(owner)
	if queued == 0 {
		t.Fatalf("the old QEMU has nothing to send, so the test shows nothing: %v", held)
	}
	for _, n := range r.names {
		nft(n, "table ip late { chain in { type filter hook input priority 1; ip saddr 10.10.2."+owner[1:]+
			" tcp sport . ip daddr . tcp dport { "+strings.Join(held, ", ")+" } tcp flags & rst == 0 counter; }; }")
	}
	// Only Ceph's traffic returns. The agent would learn that it was fenced, and have the old process killed.
	nft(owner, "table inet path { chain out { type filter hook output priority 0; oifname lo accept; "+
		"tcp dport { "+cephPorts+" } accept; tcp sport { "+cephPorts+" } accept; drop; }; }")
	nft(owner, "delete table inet stall")
	testutil.Must(t, r.Heal(t.Context()))
	healed := time.Now()
	g.MustAnswer(patience)
	l.MustGoOn(patience)
	r.waitOut(healed.Sub(since) + 5*time.Second) // TCP doubles its retransmission interval
	nft(owner, "delete table inet path")
	r.AllWell()
	g.MustBeRidOf(old)
	l.MustGoOn(patience)
	l.MustBeWhole()
	r.mustNotHaveReset()
	t.Logf("%d bytes were held back in %d connections", queued, len(held))
	for _, n := range r.names {
		if counted := nft(n, "list table ip late"); !strings.Contains(counted, "counter packets 0 ") {
			t.Errorf("the old QEMU has reached %s:\n%s", n, counted)
		}
	}
}
