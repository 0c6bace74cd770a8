package lease_test

import (
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/lease"
)

// isolate runs one guest, stops the renewals after 5 s, and lets two leases pass. The guard (the node's self-fencing
// daemon) hangs from hang on; 0 means never. The error is a violation of the invariant that no guest runs after the
// lease's deadline.
func isolate(t *testing.T, w *world, c *cgroup, hang time.Duration) error {
	t.Helper()
	w.cgroups, w.permitted = map[string]*cgroup{}, map[uint64]time.Duration{}
	w.stall = func() time.Duration { return 0 }
	w.g = lease.NewGuard(w.p, true, 0, nil)
	for w.now < 5*sec+2*w.p.Lease && !w.reset {
		var ev lease.GuardEvent
		switch {
		case hang > 0 && w.now >= hang:
		case w.now%sec == 0 && w.now <= 5*sec:
			w.permitted[1] = w.now + w.p.Lease
			ev = lease.Renewal{Epoch: 1, Deadline: w.permitted[1]}
		case w.now == 10*ms:
			w.cgroups[c.Name], c.running, c.latency = c, true, 3*ms
			ev = lease.ProtectGroup{Group: c.Group}
		case w.now >= w.wake:
			ev = lease.Tick{}
		}
		if ev != nil {
			if refused, broken := w.step(ev); refused != nil || broken != nil {
				t.Fatalf("%T: %v, %v", ev, refused, broken)
			}
		}
		if err := w.advance(w.now + ms); err != nil {
			return err
		}
	}
	return nil
}

func TestAGroupWithAKernelThreadIsResetUnlessItsUserThreadsAreChecked(t *testing.T) {
	for _, eventsOnly := range []bool{true, false} {
		w := &world{p: lease.GuardParams(), eventsOnly: eventsOnly}
		if err := isolate(t, w, &cgroup{Group: group("100", 1), kthread: true}, 0); err != nil ||
			w.reset != eventsOnly {
			t.Errorf("cgroup.events only: %v; reset %v, error %v", eventsOnly, w.reset, err)
		}
	}
}

func TestOnlyImmediateResetStopsLateWritesByDeadline(t *testing.T) {
	for _, orderly := range []bool{true, false} {
		w, g := &world{p: lease.GuardParams(), orderlyReset: orderly}, group("100", 1)
		g.OnDeadline = lease.ResetMachine
		err := isolate(t, w, &cgroup{Group: g}, 0)
		if inTime := w.reset && w.now <= w.permitted[1]; err != nil || inTime == orderly {
			t.Errorf("reboot(2): %v; reset by the deadline: %v, error %v", orderly, inTime, err)
		}
	}
}

func TestTwoStageWatchdogIsSafeOnlyIfGuardCountsBothStages(t *testing.T) {
	once, twice := lease.GuardParams(), lease.GuardParams().WithWatchdog(3*sec, 6*sec)
	broken := 0
	for hang := sec; hang < 16*sec; hang += 230 * ms {
		if isolate(t, &world{p: once, fires: 6 * sec}, &cgroup{Group: group("100", 1)}, hang) != nil {
			broken++
		}
		if err := isolate(t, &world{p: twice, fires: 6 * sec}, &cgroup{Group: group("100", 1)}, hang); err != nil {
			t.Errorf("hang at %v: %v", hang, err)
		}
	}
	if broken == 0 {
		t.Error("no guest outlived its lease although the guard counted the timeout only once")
	}
}

func TestAnIsolatedNodeIsNotResetInAnyProfileWheneverItsWatchdogFires(t *testing.T) {
	for _, name := range []string{lease.ProfileDefault, lease.ProfileFast, lease.ProfileSlow} {
		p, err := lease.GuardProfile(name)
		if err != nil {
			t.Fatal(err)
		}
		worlds := []*world{{p: p}}
		if twice := p.WithWatchdog(p.Watchdog, 2*p.Watchdog); name != lease.ProfileFast {
			worlds = append(worlds, &world{p: twice, fires: p.Watchdog}, &world{p: twice})
		}
		for _, w := range worlds {
			if err := w.p.Validate(); err != nil {
				t.Errorf("%s: %v", name, err)
			}
			if err := isolate(t, w, &cgroup{Group: group("100", 1)}, 0); err != nil || w.reset {
				t.Errorf("%s, watchdog after %v: reset %v, error %v", name, w.fires, w.reset, err)
			}
		}
	}
}
