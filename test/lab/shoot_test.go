//go:build room

package labtest

import (
	"fmt"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/provision"
)

// Fenced configures the room's BMCs by Redfish in the cluster, and waits until they are rehearsed.
func (r *room) Fenced() { r.t.Helper(); r.FencedBy(pveconf.FenceRedfish) }

// FencedBy is Fenced with a choice of Redfish or IPMI.
func (r *room) FencedBy(typ string) {
	r.t.Helper()
	if err := provision.SetFenceDevices(r.ctx(patience), r.Lab, r.API("n1"), typ); err != nil {
		r.t.Fatal(err)
	}
	r.Rehearsed()
}

// Rehearsed waits until there is a method for each node that counts.
func (r *room) Rehearsed() {
	r.t.Helper()
	c := r.API("n1")
	r.Eventually("all methods are rehearsed", patience, func() error {
		methods, err := c.FenceMethods(r.ctx(patience))
		if err == nil && len(methods) != len(r.names) {
			err = fmt.Errorf("%d methods", len(methods))
		}
		for _, m := range methods {
			if m.Grade != "rehearsed" {
				err = fmt.Errorf("%s is %s: %s", m.Method, m.Grade, m.Reason)
				// After a power cycle a failed test would only be repeated after a minute.
				_, _ = c.FenceTest(r.ctx(patience), m.Node, false)
			}
		}
		return err
	})
}

// MustStartElsewhere waits until a QEMU of the guest runs on another node than from, and returns it.
func (g *guest) MustStartElsewhere(from string, fault time.Time) (found process) {
	g.r.t.Helper()
	g.r.Eventually(fmt.Sprintf("a QEMU of guest %d runs elsewhere", g.id), patience, func() error {
		for _, found = range g.r.sampler.alive(g.id) {
			if found.node != from && !found.frozen {
				return nil
			}
		}
		return fmt.Errorf("%v", g.Processes(fault))
	})
	g.r.Record("QEMU started elsewhere", found.started.Sub(fault))
	return found
}

// MustBeFencedByBMC demands that a node was fenced because its BMC reported the power off, not because its lease
// expired, and returns when. typ is the BMC's protocol.
func (r *room) MustBeFencedByBMC(node, typ string, since time.Time) time.Time {
	r.t.Helper()
	return r.mustBeFenced(node, since, typ+": ", " reports that "+node+" is powered off")
}

// MustBeFencedByLease demands that a node was fenced because its lease expired, and returns when.
func (r *room) MustBeFencedByLease(node string, since time.Time) time.Time {
	r.t.Helper()
	return r.mustBeFenced(node, since, "longer than its lease can last")
}

// mustBeFenced waits until the manager fences a node, and demands that the reason it logs has all these words.
func (r *room) mustBeFenced(node string, since time.Time, reason ...string) time.Time {
	r.t.Helper()
	e := r.firstOfAgents(since, node+" is fenced: ")
	if !all(e.text, reason) {
		r.t.Errorf("want %s fenced for a reason with %q, got %s", node, reason, e.text)
	}
	return e.at
}

func TestANodeWithoutPowerIsTakenOverOnTheWordOfItsBMC(t *testing.T) {
	r := open(t)
	r.Fenced()
	lost := r.otherThan(r.Cluster("n1").Manager, r.Cluster("n1").Leader)
	g := r.Guest(100).On(lost).Protected()
	l := g.Ledger()
	since := r.PowerOff(lost)
	g.MustStartElsewhere(lost, since)
	r.MustBeFencedByBMC(lost, pveconf.FenceRedfish, since)
	g.MustAnswer(patience)
	l.MustGoOn(patience)
	l.MustBeWhole()
}

func TestANodeThatHangsIsShotByItsBMC(t *testing.T) {
	r := open(t)
	r.Fenced()
	lost := r.otherThan(r.Cluster("n1").Manager, r.Cluster("n1").Leader)
	g := r.Guest(100).On(lost).Protected()
	old, l := g.QEMU(), g.Ledger()
	since := r.Signal(lost, agentUnit, syscall.SIGSTOP)
	g.MustStartElsewhere(lost, since)
	g.MustHaveEndedBefore(old, r.MustBeFencedByBMC(lost, pveconf.FenceRedfish, since))
	if n := r.Node(lost); n.Power != lab.StateOff {
		t.Errorf("%s is %s", lost, n.Power)
	}
	g.MustAnswer(patience)
	l.MustGoOn(patience)
	l.MustBeWhole()
}

func TestABMCThatHangsLeavesTheLease(t *testing.T) {
	r := open(t)
	r.Fenced()
	lost := r.otherThan(r.Cluster("n1").Manager, r.Cluster("n1").Leader)
	g := r.Guest(100).On(lost).Protected()
	r.breakBMC(lost, "hang")
	since := r.PowerOff(lost)
	g.MustStartElsewhere(lost, since)
	r.MustBeFencedByLease(lost, since)
	g.MustAnswer(patience)
}
