package lease_test

import (
	"errors"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
)

func TestTakeoverDelayCoversLeaseDriftAndInFlightWrites(t *testing.T) {
	if got, want := lease.DefaultParams().TakeoverDelay(), 10520*time.Millisecond; got != want {
		t.Errorf("TakeAfter() = %v, want %v", got, want)
	}
}

func TestDefaultParamsAreValid(t *testing.T) {
	if err := lease.DefaultParams().Validate(); err != nil {
		t.Error(err)
	}
}

// A lease on a clock that is slow by ε must expire before a takeover on a clock that is fast by ε.
func TestFastObserverClockOutwaitsSlowHolderClock(t *testing.T) {
	for _, ppm := range []int{0, 1, 100, 1000, 10_000, 100_000} {
		p := lease.DefaultParams()
		p.ClockErrorPPM = ppm
		if p.Validate() != nil {
			continue
		}
		e := float64(ppm) / 1e6
		holder := float64(p.Lease) / (1 - e)
		takeover := float64(p.TakeoverDelay()) / (1 + e)
		if takeover < holder {
			t.Errorf("with %d ppm the takeover begins %v before the holder's lease expires",
				ppm, time.Duration(holder-takeover))
		}
	}
}

func TestValidateRejectsUnsafeTimings(t *testing.T) {
	tests := []struct {
		name   string
		change func(*lease.Params)
		param  string
	}{
		{"no lease", func(p *lease.Params) { p.Lease = 0 }, "lease"},
		{"negative renewal", func(p *lease.Params) { p.Renew = -1 }, "lease"},
		{"no watchdog", func(p *lease.Params) { p.Watchdog = 0 }, "lease"},
		{"no margin", func(p *lease.Params) { p.FreezeMargin = 0 }, "lease"},
		{"lease of a day", func(p *lease.Params) { p.Lease = 24 * time.Hour }, "lease"},
		{"negative in-flight write time", func(p *lease.Params) { p.InFlight = -1 }, "in-flight"},
		{"implausible clock error", func(p *lease.Params) { p.ClockErrorPPM = 200_000 }, "clock-error"},
		{"renewals too far apart", func(p *lease.Params) { p.Renew = 4 * time.Second }, "renew"},
		{"watchdog as long as the lease", func(p *lease.Params) { p.Watchdog = 9 * time.Second }, "watchdog"},
		{"drift that the wait does not cover", func(p *lease.Params) {
			p.ClockErrorPPM, p.InFlight = 100_000, 0
		}, "in-flight"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			p := lease.DefaultParams()
			tt.change(&p)
			var invalid *model.InvalidError
			if err := p.Validate(); !errors.As(err, &invalid) || invalid.Param != tt.param {
				t.Errorf("Validate() = %v, want one about %q", err, tt.param)
			}
		})
	}
}

// A fence marker is a file on shared storage that tells a node to fence itself. It holds the node's new epoch, a
// counter that rises each time the node is fenced.
func TestFenceMarkerParsesOnlyItsOwnFormat(t *testing.T) {
	for _, epoch := range []uint64{0, 7, 1<<64 - 1} {
		b := lease.FormatFenceMarker(epoch)
		if got, ok := lease.ParseFenceMarker(b); !ok || got != epoch || len(b) > lease.MaxFenceMarker {
			t.Errorf("ParseFenceMarker(%q) = %d, %v", b, got, ok)
		}
	}
	for _, bad := range []string{"", "\n", "12", "+1\n", "-1\n", "1 \n", "0x1\n", "99999999999999999999\n", "1\n2\n"} {
		if got, ok := lease.ParseFenceMarker([]byte(bad)); ok {
			t.Errorf("ParseFenceMarker(%q) = %d, want an error", bad, got)
		}
	}
}

// The guard is the node's self-fencing daemon, which has timings of its own.
func TestEveryProfileIsValidAndFitsGuard(t *testing.T) {
	for name, want := range map[string]time.Duration{
		"": 10520 * ms, lease.ProfileDefault: 10520 * ms, lease.ProfileFast: 5510 * ms, lease.ProfileSlow: 42080 * ms,
	} {
		p, err := lease.Profile(name)
		g, guardErr := lease.GuardProfile(name)
		if err := errors.Join(err, guardErr, p.Validate(), g.Validate()); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if p.TakeoverDelay() != want {
			t.Errorf("%s: taken over after %v, want %v", name, p.TakeoverDelay(), want)
		}
		if !g.Serves(p) {
			t.Errorf("%s: %+v does not fit the guard's %+v", name, p, g)
		}
		if got, want := lease.GuardParams().Serves(p), name != lease.ProfileSlow; got != want {
			t.Errorf("%s: served by a guard without a profile: %v, want %v", name, got, want)
		}
	}
	if _, err := lease.Profile("quick"); !errors.Is(err, model.ErrInvalid) {
		t.Error(err)
	}
}
