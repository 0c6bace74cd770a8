package guard

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// These tests run the guard, the node's self-fencing daemon. Protect registers a group (a guest's cgroup) with it. Each
// lease and group belongs to an epoch, a counter that rises each time the node is fenced.

func TestGuestIsFrozenBeforeTheDeadlineAndThawedWhenTheSameEpochIsRenewed(t *testing.T) {
	r := startRig(t)
	r.renew(1)
	must(t, r.client.Protect(t.Context(), testGroup("100", 1)))
	file, _ := startGuest(t, r.root, "100")
	r.clock.toFreeze(t)
	testutil.Eventually(t, "frozen", func() bool { return r.state("100") == lease.Frozen })
	mustNotGrow(t, file)
	r.keepsFeeding()
	mustNotGrow(t, file)
	r.renew(1)
	mustGrow(t, file)
}

func TestFenceReturnsWhenTheGuestsAreDeadAndTheirCgroupsGone(t *testing.T) {
	r := startRig(t)
	r.renew(1)
	must(t, r.client.Protect(t.Context(), testGroup("100", 1)))
	file, cmd := startGuest(t, r.root, "100")
	must(t, r.client.Fence(t.Context(), 2))
	dir := filepath.Join(GuestsDir(r.root), "100")
	if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the cgroup still exists: %v", err)
	}
	testutil.Eventually(t, "the process is gone", func() bool { return cmd.Process.Signal(syscall.Signal(0)) != nil })
	mustNotGrow(t, file)
	must(t, r.client.Fence(t.Context(), 2)) // idempotent
	if err := r.client.Renew(t.Context(), 1, r.clock.now()+time.Second); !errors.Is(err, model.ErrConflict) {
		t.Errorf("a renewal of the old epoch: %v", err)
	}
	if err := r.client.Protect(t.Context(), testGroup("100", 2)); !errors.Is(err, model.ErrUnavailable) {
		t.Errorf("Protect after fencing, before a renewal: %v", err)
	}
	r.renew(2)
	must(t, r.client.Protect(t.Context(), testGroup("100", 2)))
	startGuest(t, r.root, "100")
}

// A fence marker is a file on shared storage that tells a node to fence itself, like SBD's poison pill.
func TestFrozenGuestIsKilledByFenceMarker(t *testing.T) {
	r := startRig(t)
	marker := filepath.Join(t.TempDir(), "marker")
	must(t, os.WriteFile(marker, lease.FormatFenceMarker(1), 0o600))
	r.renew(1)
	must(t, r.client.Protect(t.Context(), testGroup("100", 1, marker, marker+".missing")))
	startGuest(t, r.root, "100")
	r.clock.toFreeze(t)
	testutil.Eventually(t, "frozen", func() bool { return r.state("100") == lease.Frozen })
	must(t, os.WriteFile(marker, lease.FormatFenceMarker(2), 0o600))
	testutil.Eventually(t, "dead", func() bool { return r.state("100") == "" })
	if s, _ := r.client.Status(t.Context()); s.Epoch != 2 || s.Leased {
		t.Errorf("status after the fence marker: %+v", s)
	}
}

func TestNewerEpochKillsOlderGroups(t *testing.T) {
	r := startRig(t)
	r.renew(1)
	must(t, r.client.Protect(t.Context(), testGroup("100", 1)))
	startGuest(t, r.root, "100")
	r.renew(2)
	testutil.Eventually(t, "dead", func() bool { return r.state("100") == "" })
}

func TestGuardDoesNotStopWhileAGuestIsProtected(t *testing.T) {
	r := startRig(t)
	r.renew(1)
	must(t, r.client.Protect(t.Context(), testGroup("100", 1)))
	r.stop()
	testutil.Eventually(t, "the guard reports that it is stopping", func() bool {
		s, err := r.client.Status(t.Context())
		return err == nil && s.Stopping
	})
	if err := r.client.Protect(t.Context(), testGroup("101", 1)); !errors.Is(err, model.ErrUnavailable) {
		t.Errorf("Protect while the guard is stopping: %v", err)
	}
	must(t, r.client.Unprotect(t.Context(), "100"))
	select {
	case err := <-r.ended:
		must(t, err)
		r.ended <- nil // for the cleanup
	case <-time.After(hangTimeout):
		t.Fatal("the guard does not stop after the last guest is released")
	}
	if !r.watchdog.disarmed {
		t.Error("the watchdog is still armed")
	}
}

func TestReleasingAGuestLeavesItRunning(t *testing.T) {
	r := startRig(t)
	r.renew(1)
	must(t, r.client.Protect(t.Context(), testGroup("100", 1)))
	file, _ := startGuest(t, r.root, "100")
	must(t, r.client.Unprotect(t.Context(), "100"))
	if _, ok, err := sys.Cgroup(filepath.Join(GuestsDir(r.root), "100")).Mark(groupXattr); ok || err != nil {
		t.Errorf("the mark of a released guest: %v, %v", ok, err)
	}
	must(t, r.client.Fence(t.Context(), 9))
	mustGrow(t, file)
}

func TestAGuestOnAStorageWithLateWritesResetsTheMachine(t *testing.T) {
	r := startRig(t)
	g := testGroup("100", 1)
	g.OnDeadline = lease.ResetMachine
	r.renew(1)
	must(t, r.client.Protect(t.Context(), g))
	startGuest(t, r.root, "100")
	r.clock.toFreeze(t)
	select {
	case <-r.resets:
	case <-time.After(hangTimeout):
		t.Fatal("no reset")
	}
	feeds := r.watchdog.count()
	r.clock.set(t, r.clock.now()+shortParams().Watchdog)
	r.renew(1) // the guard does everything that is due before it responds
	if r.watchdog.count() != feeds {
		t.Error("the watchdog is fed after the reset was requested")
	}
}

func TestProtectRejectsInvalidRequests(t *testing.T) {
	r := startRig(t)
	refuse := func(g lease.Group, kind error, part string) {
		t.Helper()
		err := r.client.Protect(t.Context(), g)
		if !errors.Is(err, kind) || !strings.Contains(err.Error(), part) {
			t.Errorf("Protect(%+v) = %v, want %v with %q", g, err, kind, part)
		}
	}
	refuse(testGroup("100", 1), model.ErrUnavailable, "no valid lease")
	r.renew(1)
	refuse(testGroup("100", 2), model.ErrConflict, "the lease belongs to epoch 1")
	refuse(testGroup("../100", 1), model.ErrInvalid, "is not a valid group name")
	refuse(testGroup("", 1), model.ErrInvalid, "is not a valid group name")
	refuse(lease.Group{Name: "100", Epoch: 1}, model.ErrInvalid, "use freeze or reset")
	g := testGroup("100", 1)
	g.Cgroup = "/sys/fs/cgroup/system.slice"
	refuse(g, model.ErrInvalid, "must be in")
	if err := r.client.Renew(t.Context(), 1, r.clock.now()+time.Hour); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("a lease of an hour: %v", err)
	}
	entries, err := os.ReadDir(GuestsDir(r.root))
	must(t, err)
	for _, e := range entries {
		if e.IsDir() {
			t.Errorf("a refused request left cgroup %s", e.Name())
		}
	}
}

func TestASecondGuardIsRefused(t *testing.T) {
	r := startRig(t)
	err := Run(t.Context(), Config{
		Socket: r.client.socket, CgroupRoot: r.root, Watchdog: NoWatchdog, Reset: func() error { return nil },
	})
	if !errors.Is(err, model.ErrExists) {
		t.Errorf("a second guard: %v", err)
	}
}

func TestGuardRefusesToRunWithoutPrerequisites(t *testing.T) {
	root := testRoot(t)
	held := errors.New("held by another process")
	noReset := func() error { return nil }
	open := func(err error, timeout time.Duration) func(string) (watchdog, error) {
		return func(string) (watchdog, error) { return &fakeWatchdog{timeout: timeout, fixed: true}, err }
	}
	tests := []struct {
		name string
		cfg  Config
		want string
	}{
		{"busy watchdog", Config{CgroupRoot: root, Reset: noReset, open: open(held, 0)}, "held by another"},
		{
			"watchdog timeout cannot be set",
			Config{CgroupRoot: root, Reset: noReset, open: open(nil, time.Minute)},
			"it reports 1m0s",
		},
		{"no way to reset", Config{CgroupRoot: root}, "no reset method"},
		{"no cgroups", Config{CgroupRoot: t.TempDir(), Reset: noReset}, "not a cgroup v2 hierarchy"},
		{"invalid timings", Config{CgroupRoot: root, Reset: noReset, Params: lease.Params{Lease: 1}}, "greater than 0"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			tt.cfg.Socket = filepath.Join(t.TempDir(), "g.sock")
			tt.cfg.Watchdog = "simulated"
			ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
			defer cancel()
			if err := Run(ctx, tt.cfg); err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("Run() = %v, want %q", err, tt.want)
			}
		})
	}
}

func TestStatusReportsMissingWatchdog(t *testing.T) {
	root := testRoot(t)
	socket := filepath.Join(t.TempDir(), "g.sock")
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		ended <- Run(ctx, Config{
			Socket: socket, CgroupRoot: root, Watchdog: NoWatchdog, Reset: func() error { return nil },
		})
	}()
	var s Status
	testutil.Eventually(t, "the guard responds", func() (ok bool) {
		c, err := Dial(t.Context(), socket)
		if err == nil {
			s, err = c.Status(t.Context())
		}
		return err == nil
	})
	if s.Grade != GradeNone || len(s.Weaknesses) != 1 || !strings.Contains(s.Weaknesses[0], "no watchdog: ") {
		t.Errorf("status: %+v", s)
	}
	cancel()
	must(t, <-ended)
}

func TestCallWithoutGuardNamesRemedy(t *testing.T) {
	_, err := Dial(t.Context(), filepath.Join(t.TempDir(), "g.sock"))
	if !errors.Is(err, model.ErrUnavailable) || !strings.Contains(err.Error(), "sauh guard") {
		t.Errorf("Dial() = %v", err)
	}
}

func TestAbandonedRequestIsRefused(t *testing.T) {
	r := startRig(t)
	r.renew(1)
	must(t, r.client.Protect(t.Context(), lease.Group{Name: "100", Epoch: 1, OnDeadline: lease.FreezeGroup}))
	_, err := r.client.exchange(t.Context(), request{Op: "unprotect", Name: "100", NotAfterNS: 1})
	must(t, err)
	if got := r.state("100"); got != lease.Running {
		t.Errorf("after a late unprotect the group is %q, want it still protected", got)
	}
}
