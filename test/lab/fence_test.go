//go:build lab

package labtest

import (
	"errors"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/lab"
)

// The agent (Sauh's per-node daemon) renews the node's HA lease. When the lease expires, the guard (the node's
// self-fencing daemon) must freeze the guest before the node is fenced, which raises the node's epoch.
func TestGuestOfHungAgentIsFrozenBeforeRecovery(t *testing.T) {
	r := open(t)
	g := r.Guest(100).On("n3").WithHA()
	old, epoch := g.QEMU(), r.epoch("n3")
	l := g.StartWriteVerifier()
	since := r.Signal("n3", agentUnit, syscall.SIGSTOP)
	g.MustStartElsewhere("n3", since)
	frozen := r.Logged("n3", guardUnit, since, "guest is now frozen", "guest=100")
	fencedAt := r.MustBeFencedByLease("n3", since)
	r.Record("guest frozen", frozen.Sub(since))
	if !frozen.Before(fencedAt) {
		t.Errorf("the guest was frozen at %v and the node fenced at %v", frozen, fencedAt)
	}
	g.MustRespond(waitTimeout)
	r.Signal("n3", agentUnit, syscall.SIGCONT)
	r.AwaitHealthy()
	if now := r.epoch("n3"); now != epoch+1 {
		t.Errorf("n3 rejoined with epoch %d, want %d", now, epoch+1)
	}
	g.MustHaveRecoveredOnce(since, old)
	l.MustBeIntact()
}

// managerLogged waits until an agent has logged a line with all words, and returns the time of the first such line.
func (r *testLab) managerLogged(since time.Time, words ...string) time.Time {
	r.t.Helper()
	return r.firstAgentEntry(since, words...).at
}

// firstAgentEntry is like managerLogged, but returns the entry.
func (r *testLab) firstAgentEntry(since time.Time, words ...string) entry {
	r.t.Helper()
	var found []entry
	r.Eventually(fmt.Sprintf("an agent logs %q", words), waitTimeout, func() error {
		for _, n := range r.names {
			if e, ok := first(r.LogOf(n, agentUnit, since), words...); ok {
				found = append(found, e)
			}
		}
		if len(found) == 0 {
			return errors.New("no agent has logged it")
		}
		return nil
	})
	return slices.MinFunc(found, func(a, b entry) int { return a.at.Compare(b.at) })
}

// MustHaveExitedBefore checks that a process of the guest is gone and was not seen alive after the given time.
func (g *guest) MustHaveExitedBefore(old process, at time.Time) {
	g.r.t.Helper()
	g.AwaitExit(old)
	for _, p := range g.Processes(at) {
		if p.pid == old.pid {
			g.r.t.Errorf("%v still existed at %v", &p, at)
		}
	}
}

// MustHaveRecoveredOnce checks that the guest runs on another node than old did, and that old was frozen before the new
// process started, was never thawed, and is gone.
func (g *guest) MustHaveRecoveredOnce(since time.Time, old process) {
	t := g.r.t
	t.Helper()
	g.AwaitExit(old)
	now := g.QEMU()
	if now.node == old.node {
		t.Errorf("the process is %v, and was %v", &now, &old)
	}
	for _, p := range g.Processes(since) {
		t.Logf("process %v", &p)
		if p.pid != old.pid {
			continue
		}
		if p.thawedAt.After(since) {
			t.Errorf("%v was thawed", &p)
		}
		// The new process cannot open the image until the old node's guard has read the fence marker (a poison pill on
		// shared storage) and killed the old process.
		g.r.Record("old QEMU killed", p.last.Sub(now.started))
	}
	log := g.r.LogOf(old.node, guardUnit, since)
	frozen, ok := first(log, "guest is now frozen", "guest="+g.id.String())
	if !ok {
		t.Errorf("the guard of %s froze nothing", old.node)
	}
	if !frozen.at.Before(now.started) {
		t.Errorf("%v was frozen at %v, after %v started", &old, frozen.at, &now)
	}
	g.r.NeverLogged(old.node, guardUnit, frozen.at, "guest is now running", "guest="+g.id.String())
}

func TestANodeWhoseGuardDiesIsResetByTheWatchdog(t *testing.T) {
	testGuardFailure(t, syscall.SIGKILL)
}

func TestANodeWhoseGuardHangsIsResetByTheWatchdog(t *testing.T) {
	testGuardFailure(t, syscall.SIGSTOP)
}

// testGuardFailure kills or stops the guard. The watchdog must reset the node before the guest is restarted.
func testGuardFailure(t *testing.T, sig syscall.Signal) {
	r := open(t)
	g := r.Guest(100).On("n2").WithHA()
	old, l := g.QEMU(), g.StartWriteVerifier()
	since := r.Signal("n2", guardUnit, sig)
	var reset lab.ResetRecord
	r.Eventually("n2 is reset", waitTimeout, func() error {
		n := r.Node("n2")
		if len(n.Resets) == 0 {
			return fmt.Errorf("it is %s, %s", n.Power, n.Watchdog)
		}
		reset = n.Resets[0]
		return nil
	})
	if want := fmt.Sprintf("watchdog: not fed for %v", lease.GuardParams().Watchdog); reset.Why != want {
		t.Errorf("n2 was reset because of %q, want %q", reset.Why, want)
	}
	r.Record("node reset", reset.At.Sub(since))
	g.AwaitRestart(since)
	g.MustRespond(waitTimeout)
	r.AwaitHealthy()
	now := g.QEMU()
	if !reset.At.Before(now.started) {
		t.Errorf("%v started before the reset at %v", &now, reset.At)
	}
	g.MustHaveExitedBefore(old, now.started)
	l.MustBeIntact()
}
