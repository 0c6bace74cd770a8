//go:build lab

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

// UseBMCs configures the lab's BMCs as Redfish fence devices, and waits until they pass the fence test.
func (r *testLab) UseBMCs() { r.t.Helper(); r.UseBMCsWith(pveconf.FenceRedfish) }

// UseBMCsWith is like UseBMCs, with a choice of Redfish or IPMI.
func (r *testLab) UseBMCsWith(typ string) {
	r.t.Helper()
	if err := provision.SetFenceDevices(r.ctx(waitTimeout), r.Lab, r.API("n1"), typ); err != nil {
		r.t.Fatal(err)
	}
	r.AwaitFenceTests()
}

// AwaitFenceTests waits until each node has a fence method that has passed its test.
func (r *testLab) AwaitFenceTests() {
	r.t.Helper()
	c := r.API("n1")
	r.Eventually("all methods have passed the fence test", waitTimeout, func() error {
		methods, err := c.FenceMethods(r.ctx(waitTimeout))
		if err == nil && len(methods) != len(r.names) {
			err = fmt.Errorf("%d methods", len(methods))
		}
		for _, m := range methods {
			if m.Grade != "rehearsed" {
				err = fmt.Errorf("%s is %s: %s", m.Method, m.Grade, m.Reason)
				// After a power cycle a failed test would only be repeated after a minute.
				_, _ = c.FenceTest(r.ctx(waitTimeout), m.Node, false)
			}
		}
		return err
	})
}

// MustStartElsewhere waits until a QEMU of the guest runs on a node other than from, and returns it.
func (g *guest) MustStartElsewhere(from string, fault time.Time) (found process) {
	g.r.t.Helper()
	g.r.Eventually(fmt.Sprintf("a QEMU of guest %d runs elsewhere", g.id), waitTimeout, func() error {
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

// MustBeFencedByBMC checks that a node was fenced because its BMC reported the power off, not because its lease
// expired, and returns when. typ is the BMC's protocol.
func (r *testLab) MustBeFencedByBMC(node, typ string, since time.Time) time.Time {
	r.t.Helper()
	return r.mustBeFenced(node, since, typ+": ", " reports that "+node+" is powered off")
}

// MustBeFencedByLease checks that a node was fenced because its lease expired, and returns when.
func (r *testLab) MustBeFencedByLease(node string, since time.Time) time.Time {
	r.t.Helper()
	return r.mustBeFenced(node, since, "longer than its lease can last")
}

// mustBeFenced waits until the HA manager fences a node, and checks that the logged reason contains all the given
// words.
func (r *testLab) mustBeFenced(node string, since time.Time, reason ...string) time.Time {
	r.t.Helper()
	e := r.firstAgentEntry(since, node+" is fenced: ")
	if !all(e.text, reason) {
		r.t.Errorf("want %s fenced for a reason with %q, got %s", node, reason, e.text)
	}
	return e.at
}

func TestNodeIsFencedWhenItsBMCReportsPowerOff(t *testing.T) {
	r := open(t)
	r.UseBMCs()
	lost := r.otherThan(r.Cluster("n1").Manager, r.Cluster("n1").Leader)
	g := r.Guest(100).On(lost).WithHA()
	l := g.StartWriteVerifier()
	since := r.PowerOff(lost)
	g.MustStartElsewhere(lost, since)
	r.MustBeFencedByBMC(lost, pveconf.FenceRedfish, since)
	g.MustRespond(waitTimeout)
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
}

func TestHungNodeIsFencedByItsBMC(t *testing.T) {
	r := open(t)
	r.UseBMCs()
	lost := r.otherThan(r.Cluster("n1").Manager, r.Cluster("n1").Leader)
	g := r.Guest(100).On(lost).WithHA()
	old, l := g.QEMU(), g.StartWriteVerifier()
	since := r.Signal(lost, agentUnit, syscall.SIGSTOP)
	g.MustStartElsewhere(lost, since)
	g.MustHaveExitedBefore(old, r.MustBeFencedByBMC(lost, pveconf.FenceRedfish, since))
	if n := r.Node(lost); n.Power != lab.StateOff {
		t.Errorf("%s is %s", lost, n.Power)
	}
	g.MustRespond(waitTimeout)
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
}

func TestFencingFallsBackToTheLeaseWhenTheBMCHangs(t *testing.T) {
	r := open(t)
	r.UseBMCs()
	lost := r.otherThan(r.Cluster("n1").Manager, r.Cluster("n1").Leader)
	g := r.Guest(100).On(lost).WithHA()
	r.breakBMC(lost, "hang")
	since := r.PowerOff(lost)
	g.MustStartElsewhere(lost, since)
	r.MustBeFencedByLease(lost, since)
	g.MustRespond(waitTimeout)
}
