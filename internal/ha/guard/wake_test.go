package guard

import (
	"log/slog"
	"os"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/lease"
)

// slowLoop returns the main loop of the guard (the node's self-fencing daemon), whose clock advances by a second
// between two readings, and the last reading.
func slowLoop(found ...lease.Group) (*loop, *time.Duration) {
	now := new(time.Duration)
	cfg := Config{now: func() time.Duration { *now += time.Second; return *now }}
	state := lease.NewGuard(shortParams(), false, time.Second, found)
	return &loop{cfg: cfg, log: slog.New(slog.DiscardHandler), state: state}, now
}

func TestADelayAfterAStepDoesNotPostponeTheNext(t *testing.T) {
	l, _ := slowLoop()
	must(t, l.step(lease.Tick{}))
	if want := l.state.Next(time.Second); l.wake != want {
		t.Errorf("the next step is at %v, want %v", l.wake, want)
	}
}

func TestGuardPausesAfterSlowFailedFreeze(t *testing.T) {
	l, now := slowLoop(lease.Group{Name: "100", Cgroup: os.DevNull, OnDeadline: lease.FreezeGroup})
	must(t, l.step(lease.Tick{}))
	if state := l.state.Groups()[0].State; state != lease.Freezing {
		t.Fatalf("the guest is %s", state)
	}
	if ended := 2 * time.Second; l.wake <= max(*now, ended) {
		t.Errorf("the next step is at %v, before the attempt has ended", l.wake)
	}
}
