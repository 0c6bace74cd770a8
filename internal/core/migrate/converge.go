package migrate

import (
	"fmt"
	"time"
)

// Policy selects what to do about a guest that dirties memory faster than it is copied, if a longer downtime is not
// enough.
type Policy string

// The policies.
const (
	// Throttle throttles the guest's vCPUs in steps.
	Throttle Policy = "throttle"
	// Postcopy resumes the guest on the target, which fetches the missing pages. If the source then fails, the guest
	// loses its memory.
	Postcopy Policy = "postcopy"
	// None only waits for the guest to become less busy.
	None Policy = "none"
)

// margin is the safety factor on the estimated downtime, because the guest's dirty rate varies.
const margin = 1.25

// slowRounds is how long a copy may run without a new minimum of remaining memory, as a multiple of the first pass.
const slowRounds = 5

// converge decides at the end of a period whether the copy converges, and takes the next measure if it does not.
func (s Source) converge(now time.Duration, p Period) (Source, []Action) {
	newMinimum := s.minLeft == 0 || p.Left < s.minLeft
	if newMinimum {
		s.minLeft, s.minLeftAt = p.Left, now
	}
	if limit := max(s.Config.Limit, slowRounds*s.firstPass); now-s.minLeftAt >= limit {
		return s.fail(now, fmt.Sprintf(
			"the memory copy has not come closer to its end for %s, even with a downtime limit of %d ms: %s; "+
				"retry when it is less busy", limit.Round(time.Second), s.Downtime.Milliseconds(), p))
	}
	if p.Converges(s.Downtime) {
		// Remaining memory that alternately shrinks and grows must not hold up the remaining throttling steps.
		if newMinimum || s.throttleStep == 0 || s.throttleStep == len(throttles()) {
			s.misses = 0
		}
		return s, nil
	}
	s.misses++
	need := time.Duration(float64(p.Pause()) * margin)
	if s.throttleStep == 0 && need <= s.Config.MaxDowntime && s.Downtime < s.Config.MaxDowntime {
		steps := (need-s.Downtime)/s.Config.DowntimeStep + 1
		return s.raiseDowntime(min(s.Downtime+steps*s.Config.DowntimeStep, s.Config.MaxDowntime), p)
	}
	switch s.Config.Converge {
	case Postcopy:
		return s.switchToPostcopy(now, p)
	case Throttle:
		return s.throttle(now, p)
	case None:
	}
	if s.Downtime < s.Config.MaxDowntime {
		return s.raiseDowntime(s.Config.MaxDowntime, p)
	}
	return s, nil
}

func (s Source) raiseDowntime(d time.Duration, p Period) (Source, []Action) {
	s.Downtime = d
	line := report("%s; raising the downtime limit to %d ms", p, d.Milliseconds())
	return s, []Action{line, SetDowntime{Downtime: d}}
}

// throttles returns the vCPU throttling steps, in percent. At 99, a guest barely responds.
func throttles() []int { return []int{20, 40, 60, 80, 95} }

const (
	// throttlePeriods is how many periods must fail to converge before the next throttling step. QEMU needs two periods
	// to apply a step.
	throttlePeriods = 3
	// lastPeriods is how many periods in a row must fail to converge after the last step before the migration aborts.
	lastPeriods = 6
)

// throttle leaves the downtime limit alone until the last step. QEMU pauses the guest as soon as its estimate fits the
// limit, so a raised limit would be used in full, and exceeded if the throughput drops.
func (s Source) throttle(now time.Duration, p Period) (Source, []Action) {
	switch steps := throttles(); {
	case s.throttleStep > 0 && s.misses < throttlePeriods:
		return s, nil
	case s.throttleStep < len(steps):
		s.Throttle, s.misses = steps[s.throttleStep], 0
		s.throttleStep++
		actions := []Action{
			report("%s; throttling its vCPUs by %d %%", p, s.Throttle), SetThrottle{Percent: s.Throttle},
		}
		if s.throttleStep == len(steps) && s.Downtime < s.Config.MaxDowntime {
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
