package qemumigrate

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

// nonConverging is the timing of a guest that dirties memory as fast as it is copied.
func nonConverging() qmptest.Timing {
	return qmptest.Timing{
		Round: 700 * time.Millisecond, Rounds: 3, Downtime: time.Minute,
		Switch: 5 * time.Millisecond, Load: 3 * time.Millisecond, Slack: 2 * time.Millisecond,
	}
}

func postcopy(f func(w *simCluster)) func(w *simCluster) {
	return func(w *simCluster) {
		w.config.Converge, w.config.Stream.Postcopy = migrate.Postcopy, true
		f(w)
	}
}

func TestNonConvergingGuestSwitchesToPostcopy(t *testing.T) {
	inSimCluster(t, postcopy(func(w *simCluster) {
		w.qemus.SetTiming(nonConverging())
		w.injectAt("n1 page #1", func() {
			if got := w.qemus.Running(); !slices.Equal(got, []string{nodeB}) {
				t.Errorf("the guest runs on %q while its memory is fetched", got)
			}
		})
		w.migrate(w.ctx)
		if err := <-w.result; err != nil {
			t.Error(err)
		}
		time.Sleep(3 * time.Second)
		if err := w.verify(false); err != nil {
			t.Error(err)
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		at := func(p string) int { return slices.Index(w.points, p) }
		if at("n1 command stop #1") < 0 || at("n1 command stop #1") > at("n1 command migrate-start-postcopy #1") {
			t.Errorf("the guest was not stopped before the switch: %q", w.points)
		}
		if !w.injected {
			t.Error("no memory was fetched")
		}
	}))
}

// With a return path, the source's QEMU can resume by itself after the target has everything.
func TestTargetWaitsForConfirmationWithAReturnPath(t *testing.T) {
	inSimCluster(t, postcopy(func(w *simCluster) {
		w.migrate(w.ctx)
		if err := <-w.result; err != nil {
			t.Error(err)
		}
		time.Sleep(time.Second) // the source finishes as soon as it sees the commit
		w.mu.Lock()
		defer w.mu.Unlock()
		confirm, cont := slices.Index(w.points, "confirm #1"), slices.Index(w.points, "n2 command cont #1")
		if confirm < 0 || cont < confirm {
			t.Errorf("the guest resumed without the confirmation: %q", w.points)
		}
	}))
}

// A paused guest writes nothing, so the copy can complete before QEMU switches.
func TestGuestResumesOnTargetIfCopyCompletesBeforeTheSwitch(t *testing.T) {
	inSimCluster(t, postcopy(func(w *simCluster) {
		w.qemus.SetTiming(nonConverging())
		w.injectAt("n1 command migrate-start-postcopy #1", func() { time.Sleep(2 * nonConverging().Round) })
		began := time.Now()
		w.migrate(w.ctx)
		if err := <-w.result; err != nil {
			t.Error(err)
		}
		if spent := time.Since(began); spent > 10*time.Second {
			t.Errorf("the guest was paused until a timeout: %v", spent)
		}
		time.Sleep(time.Second) // the source finishes as soon as it sees the commit
		if got := w.qemus.Running(); !slices.Equal(got, []string{nodeB}) {
			t.Errorf("the guest runs on %q", got)
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		if !slices.Contains(w.points, "n1 source completed #1") {
			t.Errorf("the copy did not converge: %q", w.points)
		}
	}))
}

func TestGuestRestartsIfPostcopyLosesItsMemory(t *testing.T) {
	inSimCluster(t, postcopy(func(w *simCluster) {
		w.qemus.SetTiming(nonConverging())
		w.injectAt("n1 page #1", w.qemus.BreakTunnels)
		w.migrate(w.ctx)
		if err := <-w.result; err == nil || !strings.Contains(err.Error(), "the guest is restarted on the target") {
			t.Error(err)
		}
		time.Sleep(3 * time.Second)
		if err := w.verify(true); err != nil {
			t.Error(err)
		}
		if got := w.qemus.Running(); !slices.Equal(got, []string{nodeB}) {
			t.Errorf("the guest runs on %q", got)
		}
	}))
}

// This injects every fault at every point of a migration that switches to post-copy, and of one that could have. A
// failure while the guest needs both nodes may cost it its memory, but nothing more.
func TestGuestRunsExactlyOnceUnderEveryFaultInPostcopy(t *testing.T) {
	for name, timing := range map[string]qmptest.Timing{
		"switches to post-copy": nonConverging(), "converges": timings()["target first"],
	} {
		points := faultPointsOf(t, timing, postcopy)
		lost := fault{
			"an end of the tunnel is lost", func(w *simCluster, _ context.CancelFunc) { w.qemus.BreakTunnels() }, true,
		}
		t.Run(name, func(t *testing.T) { sweep(t, timing, append(faults(), lost), points, postcopy) })
	}
}

func TestPostcopyCannotBeCancelledOnceTargetRuns(t *testing.T) {
	inSimCluster(t, postcopy(func(w *simCluster) {
		w.qemus.SetTiming(nonConverging())
		ctx, cancel := context.WithCancel(w.ctx)
		w.injectAt("n1 page #1", cancel)
		w.migrate(ctx)
		if err := <-w.result; err != nil && !errors.Is(err, context.Canceled) ||
			err != nil && !strings.Contains(err.Error(), "too late") {
			t.Errorf("got %v", err)
		}
		if got := w.qemus.Running(); !slices.Equal(got, []string{nodeB}) {
			t.Errorf("the guest runs on %q", got)
		}
	}))
}
