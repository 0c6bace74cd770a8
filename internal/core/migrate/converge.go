package migrate

import (
	"fmt"
	"time"
)

// Policy says what may be done for a guest that writes faster than its memory is copied, when a longer pause is not enough.
type Policy string

// The policies.
const (
	// Throttle slows the guest's processors down, step by step.
	Throttle Policy = "throttle"
	// Postcopy lets the guest go on at the target, which fetches what it lacks. The source's end then costs the guest its memory.
	Postcopy Policy = "postcopy"
	// Patience does nothing: the guest may become less busy by itself.
	Patience Policy = "none"
)

// margin is what is added to the pause that is needed, because the guest does not write evenly.
const margin = 1.25

// slowRounds is how many times the duration of the first pass a copy may go on without getting closer to its end.
const slowRounds = 5

// converge decides at the end of a period whether the copy will end, and takes the next measure if not.
func (s Source) converge(now time.Duration, p Pace) (Source, []Action) {
	closer := s.least == 0 || p.Left < s.least
	if closer {
		s.least, s.gained = p.Left, now
	}
	if limit := max(s.Config.Limit, slowRounds*s.first); now-s.gained >= limit {
		return s.fail(now, fmt.Sprintf(
			"the memory copy has not come closer to its end for %s, even with a downtime limit of %d ms: %s; "+
				"retry when it is less busy", limit.Round(time.Second), s.Downtime.Milliseconds(), p))
	}
	if p.Converges(s.Downtime) {
		// A rest that shrinks and grows in turn must not hold up the remaining throttling steps.
		if closer || s.step == 0 || s.step == len(throttles()) {
			s.misses = 0
		}
		return s, nil
	}
	s.misses++
	need := time.Duration(float64(p.Pause()) * margin)
	if s.step == 0 && need <= s.Config.MaxDowntime && s.Downtime < s.Config.MaxDowntime {
		steps := (need-s.Downtime)/s.Config.DowntimeStep + 1
		return s.allow(min(s.Downtime+steps*s.Config.DowntimeStep, s.Config.MaxDowntime), p)
	}
	switch s.Config.Converge {
	case Postcopy:
		return s.leap(now, p)
	case Throttle:
		return s.throttle(now, p)
	case Patience:
	}
	if s.Downtime < s.Config.MaxDowntime {
		return s.allow(s.Config.MaxDowntime, p)
	}
	return s, nil
}

func (s Source) allow(d time.Duration, p Pace) (Source, []Action) {
	s.Downtime = d
	line := report("%s; raising the downtime limit to %d ms", p, d.Milliseconds())
	return s, []Action{line, SetDowntime{Downtime: d}}
}

// throttles are the steps in which a guest's processors are slowed down, in percent. At 99 a guest hardly answers any more.
func throttles() []int { return []int{20, 40, 60, 80, 95} }

const (
	// throttlePeriods is how many periods must fail to converge before the next step. QEMU takes two to
	// apply one.
	throttlePeriods = 3
	// lastPeriods is how many periods in a row must fail to converge after the last step before the migration aborts.
	lastPeriods = 6
)

// throttle leaves the downtime limit alone until the last step. QEMU pauses the guest as soon as its estimate fits the
// limit, so a raised limit would be used in full, and exceeded if the throughput drops.
func (s Source) throttle(now time.Duration, p Pace) (Source, []Action) {
	switch steps := throttles(); {
	case s.step > 0 && s.misses < throttlePeriods:
		return s, nil
	case s.step < len(steps):
		s.Throttle, s.misses = steps[s.step], 0
		s.step++
		actions := []Action{report("%s; throttling its vCPUs by %d %%", p, s.Throttle), SetThrottle{Percent: s.Throttle}}
		if s.step == len(steps) && s.Downtime < s.Config.MaxDowntime {
			s.Downtime = s.Config.MaxDowntime
			actions = append(actions, SetDowntime{Downtime: s.Downtime})
		}
		return s, actions
	case s.misses < lastPeriods:
		return s, nil
	}
	return s.fail(now, fmt.Sprintf(
		"the guest dirties memory faster than the network can transfer it, even with its vCPUs throttled by %d "+
			"%%; retry when it is less busy, or use post-copy", s.Throttle))
}
