package migrate

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// link copies a guest of 64 GiB at about 1 Gbit/s, as QEMU 10 does with auto-converge: after the first pass, it
// synchronizes its bitmap every five seconds.
type link struct {
	// first and later are the guest's dirty rate as a fraction of the throughput, in the first pass and afterwards.
	first, later float64
	// stall is when the network stops for 30 s; 0 is never.
	stall time.Duration
	// bursts makes the network stop for six of every seven seconds after the first pass.
	bursts bool
}

// run returns the measures that the source takes, and whether the copy ends.
func (l link) run(c Config) (measures []string, ended bool) {
	const size, step, perStep = 64 << 30, 500 * time.Millisecond, 55 << 20
	source := sourceStepper(c)
	for _, l := range toPrecopy() {
		source(0, l.ev)
	}
	p := Progress{Round: 1, Remaining: size}
	var unsynchronized int64
	var synchronized time.Duration
	for now := step; now < 24*time.Hour; now += step {
		n := min(perStep, p.Remaining)
		if l.bursts && p.Round > 1 && now%(7*time.Second) >= time.Second {
			n = 0
		}
		if l.stall == 0 || now < l.stall || now >= l.stall+30*time.Second {
			p.Sent, p.Copied, p.Remaining = p.Sent+n, p.Copied+n, p.Remaining-n
		}
		rate := l.later
		if p.Round == 1 {
			rate = l.first
		}
		unsynchronized += int64(rate * float64(n))
		if p.Remaining == 0 || p.Round > 1 && now-synchronized >= 5*time.Second {
			p.Round, p.Remaining = p.Round+1, min(p.Remaining+unsynchronized, size)
			if unsynchronized, synchronized = 0, now; p.Remaining <= perStep {
				return measures, true
			}
		}
		for _, ev := range []Event{p, Tick{}} {
			phase, actions := source(now, ev)
			measures = append(measures, strings.Fields(line(phase, actions))[1:]...)
			if phase != PhasePrecopy {
				return measures, false
			}
		}
	}
	return measures, false
}

func TestALargeGuestThatConvergesOnASlowLinkIsLeftAlone(t *testing.T) {
	for name, l := range map[string]link{
		"idle after the first pass": {first: 0.4},
		"steady":                    {first: 0.5, later: 0.5},
		"barely":                    {first: 0.88, later: 0.88},
		"stall in the first pass":   {first: 0.5, later: 0.5, stall: time.Minute},
		"bursts":                    {first: 0.5, later: 0.5, bursts: true},
		"stall later":               {first: 0.5, later: 0.5, stall: 11 * time.Minute},
	} {
		for _, policy := range []Policy{Throttle, Postcopy, None} {
			c := Defaults()
			c.Converge = policy
			if measures, ended := l.run(c); !ended || len(measures) > 0 {
				t.Errorf("%s, %s: ended %v after %q", name, policy, ended, measures)
			}
		}
	}
}

func TestPolicyAppliesToLargeGuestThatDoesNotConverge(t *testing.T) {
	for policy, want := range map[Policy][]string{
		Throttle: {"SetThrottle{Percent:95}", "SetDowntime{Downtime:500ms}", "SlowCopy", "Reconcile"},
		Postcopy: {"SwitchToPostcopy"},
		None:     {"SetDowntime{Downtime:500ms}", "SlowCopy", "Reconcile"},
	} {
		c := Defaults()
		c.Converge = policy
		for _, bursts := range []bool{false, true} {
			measures, ended := link{first: 0.5, later: 1.1, bursts: bursts}.run(c)
			if ended || !slices.Equal(measures[max(0, len(measures)-len(want)):], want) {
				t.Errorf("%s, bursts %v: ended %v after %q, want %q last", policy, bursts, ended, measures, want)
			}
		}
	}
}

func TestLongCopyExtendsSwitchoverTimeout(t *testing.T) {
	for copied, limit := range map[time.Duration]time.Duration{
		10 * time.Second: 5 * time.Second, 5 * time.Minute: time.Minute, 5 * time.Hour: 90 * time.Second,
	} {
		runDialogue(t, sourceStepper(Defaults()), append(toPrecopy(),
			exchange{copied, Stopped{}, "switchover:"},
			exchange{copied + limit - ms, Tick{}, "switchover:"},
			exchange{copied + limit, Tick{}, "settle: Reconcile"},
		))
	}
}
