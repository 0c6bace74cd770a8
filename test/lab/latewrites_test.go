//go:build lab

package labtest

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/testutil"
)

// connections lists the guest's established TCP connections on a node as elements of an nftables set (source port,
// destination address and port), and adds up the bytes that wait in them.
func (g *guest) connections(node string) (elements []string, queued int) {
	g.r.t.Helper()
	socket := regexp.MustCompile(`(?m)^ESTAB +\d+ +(\d+) +\S+:(\d+) +(\S+):(\d+) .*cgroup:/sauh/guests/` +
		g.id.String())
	for _, m := range socket.FindAllStringSubmatch(g.r.Shell(node, "ss -HOtne"), -1) {
		n, _ := strconv.Atoi(m[1])
		elements, queued = append(elements, strings.Join(m[2:], " . ")), queued+n
	}
	return elements, queued
}

// mustSendNothingAfterTakeover isolates the guest's node until the guest runs elsewhere. A storage may reject the old
// QEMU's writes by itself, so it counts packets: with the storage's ports reachable again and the process still there,
// none of its connections may reach any node, including its own. The switches drop the packets, because Linux soon
// gives up a connection whose link has no carrier.
func (g *guest) mustSendNothingAfterTakeover(ports string) {
	r, t := g.r, g.r.t
	t.Helper()
	old, l := g.QEMU(), g.StartWriteVerifier()
	owner := old.node
	nft := func(node, rules string) string { return r.Shell(node, "nft '"+rules+"'") }
	onArrival := func(table string, connections []string, action string) {
		for _, n := range r.names {
			nft(n, "table ip "+table+" { chain in { type filter hook input priority 1; ip saddr 10.10.2."+owner[1:]+
				" tcp sport . ip daddr . tcp dport { "+strings.Join(connections, ", ")+" } "+action+"; }; }")
		}
	}

	// Replies still arrive, so the guest completes its current request, and the next one stays in QEMU's socket.
	held, _ := g.connections(owner)
	stalled := time.Now()
	onArrival("hold", held, "drop")
	r.Eventually("a request is queued in QEMU's socket", waitTimeout, func() error {
		if all, queued := g.connections(owner); queued == 0 {
			return fmt.Errorf("nothing is queued in %v", all)
		}
		return nil
	})
	// New connections to the node's own OSD must not deliver it either.
	nft(owner, "table inet stall { chain in { type filter hook input priority 0; "+
		"iifname lo tcp dport { "+ports+" } drop; iifname lo tcp sport { "+ports+" } drop; }; }")
	since := time.Now()
	others := slices.DeleteFunc(slices.Clone(r.names), func(n string) bool { return n == owner })
	testutil.Must(t, r.Partition(t.Context(), lab.Partition{Groups: [][]string{{owner}, others}}))
	r.Logged(owner, guardUnit, since, "guest is now frozen")
	g.MustStartElsewhere(owner, since)

	held, queued := g.connections(owner)
	if queued == 0 {
		t.Fatalf("the old QEMU has nothing to send, so the test proves nothing: %v", held)
	}
	onArrival("late", held, "tcp flags & rst == 0 counter")
	for _, n := range r.names {
		nft(n, "delete table ip hold")
	}
	// Only the storage's traffic returns. The agent would learn that it was fenced, and have the old process killed.
	nft(owner, "table inet path { chain out { type filter hook output priority 0; oifname lo accept; "+
		"tcp dport { "+ports+" } accept; tcp sport { "+ports+" } accept; drop; }; }")
	nft(owner, "delete table inet stall")
	testutil.Must(t, r.Heal(t.Context()))
	healed := time.Now()
	g.MustRespond(waitTimeout)
	l.MustProgress(waitTimeout)
	r.waitOut(healed.Sub(stalled) + 5*time.Second) // TCP doubles its retransmission interval
	nft(owner, "delete table inet path")
	r.AwaitHealthy()
	g.AwaitExit(old)
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
	r.mustNotHaveReset()
	t.Logf("%d bytes were held back in %d connections", queued, len(held))
	for _, n := range r.names {
		if counted := nft(n, "list table ip late"); !strings.Contains(counted, "counter packets 0 ") {
			t.Errorf("the old QEMU has reached %s:\n%s", n, counted)
		}
	}
}

// isolateUntilRecovered unplugs the node of an HA-managed guest until the guest is recovered elsewhere. No write in
// flight may arrive when the cables are reconnected.
func (g *guest) isolateUntilRecovered() {
	r := g.r
	r.t.Helper()
	old, l := g.QEMU(), g.StartWriteVerifier()
	since := r.Unplug(old.node)
	g.MustStartElsewhere(old.node, since)
	g.MustRespond(waitTimeout)
	l.MustProgress(waitTimeout)
	r.Plug(old.node)
	r.AwaitHealthy()
	l.MustProgress(waitTimeout)
	g.AwaitExit(old)
	l.MustBeIntact()
}

// The server accepts every write that arrives, so the disk is safe only because the guard (the node's self-fencing
// daemon) blocks the old QEMU's sockets.
func TestPartitionedOwnersOnNFSNeverWriteAgain(t *testing.T) {
	r := open(t)
	st := r.Cluster("n1")
	owner := r.otherThan(st.Manager, st.Leader)
	r.startNFS(st.Leader, "")
	g := r.Guest(159).On(owner)
	r.Must("n1", "vm disk move 159 virtio0 --delete --storage vms")
	g.WithHA().losesPath("2049")
	g.On(owner).WithHA().isolateUntilRecovered()
	g.On(owner).WithHA().mustSendNothingAfterTakeover("2049")
}

// Late writes are those that reach the storage after their guest was frozen, such as retries by the kernel. The guard
// cannot block what the kernel writes to a mounted storage, so it resets the node.
func TestPartitionedOwnersWithLateWritesAreResetBeforeRecovery(t *testing.T) {
	r := open(t)
	r.Must("n1", "storage set nas --late-writes yes")
	g := r.Guest(100).On("n2").WithHA()
	g.isolateUntilRecovered()
	resets, successor := r.Node("n2").Resets, g.QEMU()
	if len(resets) != 1 || !resets[0].At.Before(successor.started) {
		t.Errorf("got the resets %+v, want one before %v started", resets, &successor)
	}
}
