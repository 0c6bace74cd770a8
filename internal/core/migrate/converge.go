package migrate

import (
	"fmt"
	"math"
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

// Pace is what two rounds tell of a copy.
type Pace struct {
	Before, Left int64         // bytes to copy at the beginning of the last complete round, and at its end
	Took         time.Duration // how long that round took
}

// shrinks is the least by which the rest must become smaller from round to round to be on its way to an end: measurements of a guest that
// writes the same all the time differ by a few percent.
const shrinks = 0.9

// Pause is how long the guest had to stand still now for the rest to be copied.
func (p Pace) Pause() time.Duration {
	if p.Before <= 0 {
		return 0
	}
	return time.Duration(float64(p.Took) * float64(p.Left) / float64(p.Before))
}

// Ends predicts whether the rest gets so small that a pause of allowed is enough, and how long that takes. A guest
// writes each round in proportion to its length, so the rest shrinks by the same factor each time, or does not.
func (p Pace) Ends(allowed time.Duration) (after time.Duration, ok bool) {
	pause := p.Pause()
	if pause <= allowed {
		return 0, true
	}
	ratio := float64(p.Left) / float64(p.Before)
	if ratio > shrinks || allowed <= 0 {
		return 0, false
	}
	rounds := math.Ceil(math.Log(float64(allowed)/float64(pause)) / math.Log(ratio))
	return time.Duration(float64(pause) * (1 - math.Pow(ratio, rounds)) / (1 - ratio)), true
}

// firstJudged is the first round at whose beginning a prediction is made: the first round copies pages that are all zero, which are
// fast, so the second is the first one to judge by.
const firstJudged = 3

// margin is what is added to the pause that is needed, because the guest does not write evenly.
const margin = 1.25

// converge is asked at the beginning of each round whether the copy will end, and does the next thing for it if not.
func (s Source) converge(now time.Duration, p Pace) (Source, []Action) {
	if _, ok := p.Ends(s.Downtime); ok {
		return s, nil
	}
	need := time.Duration(float64(p.Pause()) * margin)
	if need <= s.Config.MaxDowntime && s.Downtime < s.Config.MaxDowntime {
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
	line := report(
		"the guest dirties memory as fast as it is copied (%d MiB left after %d rounds); "+
			"raising the downtime limit to %d ms",
		p.Left>>20, s.round-1, d.Milliseconds())
	return s, []Action{line, SetDowntime{Downtime: d}}
}

// throttles are the steps in which a guest's processors are slowed down, in percent. At 99 a guest hardly answers any more.
func throttles() []int { return []int{20, 40, 60, 80, 95} }

const (
	// throttleRounds is how many rounds a step has to show what it does: QEMU takes two to notice that it shall.
	throttleRounds = 3
	// lastRounds is how long the last step is tried: it hurts the guest.
	lastRounds = 6
)

func (s Source) throttle(now time.Duration, p Pace) (Source, []Action) {
	since := s.round - s.throttled
	switch steps := throttles(); {
	case s.step > 0 && since < throttleRounds:
		return s, nil
	case s.step < len(steps):
		s.Throttle, s.throttled = steps[s.step], s.round
		s.step++
		actions := []Action{
			report(
				"the guest still dirties memory as fast as it is copied (%d MiB left after %d rounds); "+
					"throttling its vCPUs by %d %%",
				p.Left>>20, s.round-1, s.Throttle),
			SetThrottle{Percent: s.Throttle},
		}
		if s.Downtime < s.Config.MaxDowntime {
			s.Downtime = s.Config.MaxDowntime
			actions = append(actions, SetDowntime{Downtime: s.Downtime})
		}
		return s, actions
	case since < lastRounds:
		return s, nil
	}
	return s.fail(now, fmt.Sprintf(
		"the guest dirties memory faster than the network can transfer it, even with its vCPUs throttled by %d "+
			"%%; retry when it is less busy, or use post-copy", s.Throttle))
}
