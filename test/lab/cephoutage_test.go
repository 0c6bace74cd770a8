//go:build room

package labtest

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"syscall"
	"testing"
	"time"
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

// connection is a TCP connection as its sender sees it, in bytes.
type connection struct{ queued, acknowledged int }

// qemuConnections lists the connections of the QEMU processes of a node, by local and remote address.
func (r *room) qemuConnections(node string) map[string]connection {
	r.t.Helper()
	line := regexp.MustCompile(`(?m)^\S+ +\d+ +(\d+) +(\S+ +\S+) +users:\(\("qemu.* bytes_acked:(\d+)`)
	out := map[string]connection{}
	for _, m := range line.FindAllStringSubmatch(r.Shell(node, "ss -HOtinp | tr -s ' \t' ' '"), -1) {
		queued, _ := strconv.Atoi(m[1])
		acknowledged, _ := strconv.Atoi(m[3])
		out[m[2]] = connection{queued, acknowledged}
	}
	return out
}

// Ceph's blocklist would reject the old QEMU's writes too, so the test looks at its connections: with the network back
// and the process still there, Ceph must not receive one more byte.
func TestAnIsolatedOwnerOnCephIsNotResetAndSendsNothingAfterTheTakeover(t *testing.T) {
	r := open(t)
	owner := r.otherThan(r.Cluster("n1").Manager, "n1")
	g := r.onDefaultCeph(owner)
	r.spare(g.id) // the blocklist can let the guest start elsewhere before the old process is frozen
	old, l := g.QEMU(), g.Ledger()
	r.Shell(owner, "nft 'table inet stall { chain out { type filter hook output priority 0; "+
		"tcp dport { "+cephPorts+" } drop; }; }'") // also on the loopback interface, to the node's own OSD
	r.Eventually("a write waits in a socket of QEMU", patience, func() error {
		for _, c := range r.qemuConnections(owner) {
			if c.queued > 512 {
				return nil
			}
		}
		return errors.New("none does")
	})
	since := r.Cut(owner)
	r.Logged(owner, guardUnit, since, "guest is now frozen")
	g.MustStartElsewhere(owner, since)
	g.MustAnswer(patience)
	l.MustGoOn(patience)

	// The agent must not learn yet that it was fenced: it would have the old process killed.
	r.Shell(owner, "nft 'table inet path { chain out { type filter hook output priority 0; "+
		`oifname != "lo" tcp dport { `+cephPorts+` } accept; oifname != "lo" tcp sport { `+cephPorts+` } accept; `+
		`oifname != "lo" drop; }; }'`)
	held, queued := r.qemuConnections(owner), 0
	for _, c := range held {
		queued += c.queued
	}
	if queued == 0 {
		t.Fatalf("the old QEMU has nothing to send, so the test shows nothing: %+v", held)
	}
	outage := time.Since(since)
	r.Shell(owner, "nft delete table inet stall")
	r.Plug(owner)
	// TCP doubles its retransmission interval, so the next attempt comes within the length of the outage.
	r.Throughout(outage+5*time.Second, "Ceph receives nothing from the old QEMU", func() (err error) {
		for name, c := range r.qemuConnections(owner) {
			if c.acknowledged > held[name].acknowledged {
				err = errors.Join(err, fmt.Errorf("%s: %+v, before %+v", name, c, held[name]))
			}
		}
		return err
	})
	t.Logf("%d bytes were held back", queued)
	r.Shell(owner, "nft delete table inet path")
	r.AllWell()
	g.MustBeRidOf(old)
	l.MustGoOn(patience)
	l.MustBeWhole()
	r.mustNotHaveReset()
}
