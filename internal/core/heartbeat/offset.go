package heartbeat

import (
	"math"
	"time"
)

// window is the period after which clock bounds begin to expire; none is older than two windows. About forty datagrams
// arrive in ten seconds, and the fastest gives the bound.
const window = AnnounceEndedFor / 2

// bounds enclose a clock offset. A sender's time plus the offset is this node's time.
type bounds struct{ lo, hi time.Duration }

func unbounded() bounds { return bounds{lo: math.MinInt64, hi: math.MaxInt64} }

// known reports whether there is a bound on both sides.
func (b bounds) known() bool { return b.lo != math.MinInt64 && b.hi != math.MaxInt64 }

func (b bounds) intersect(o bounds) bounds { return bounds{lo: max(b.lo, o.lo), hi: min(b.hi, o.hi)} }

// widen extends both bounds by d.
func (b bounds) widen(d time.Duration) bounds {
	if b.lo != math.MinInt64 {
		b.lo -= d
	}
	if b.hi != math.MaxInt64 {
		b.hi += d
	}
	return b
}

// impossible reports whether the bounds contradict each other by more than drift can explain.
func (b bounds) impossible() bool { return b.known() && b.lo-maxDrift > b.hi+maxDrift }

// offset keeps the tightest bounds of the last one to two windows.
//
// Transit times are not negative. So a peer's message sent at s and received here at r shows that the offset is at most
// r - s. This node's message sent at s and received there at r shows that it is at least s - r. Delays, queues and
// pauses on either side widen the bounds, but never make them wrong.
type offset struct {
	current, previous bounds
	rotated           time.Duration
}

func newOffset(at time.Duration) offset {
	return offset{current: unbounded(), previous: unbounded(), rotated: at}
}

// add applies new bounds. If they contradict the known ones, one of the two clocks has stopped or jumped, and earlier
// times can no longer be converted. add then starts over with the upper bound of b, and returns false.
func (o *offset) add(at time.Duration, b bounds) bool {
	if at-o.rotated > window {
		o.previous, o.current, o.rotated = o.current, unbounded(), at
	}
	o.current = o.current.intersect(b)
	if !o.get().impossible() {
		return true
	}
	*o = newOffset(at)
	o.current.hi = b.hi
	return false
}

// resume starts a new window after a gap of any length. It keeps the old bounds, widened by the drift, so that new ones
// reveal whether a clock stopped meanwhile. It returns false if there were no bounds.
func (o *offset) resume(at time.Duration) bool {
	o.previous, o.current, o.rotated = o.get().widen(drift(at-o.rotated)), unbounded(), at
	return o.previous.known()
}

func (o *offset) get() bounds { return o.current.intersect(o.previous) }
