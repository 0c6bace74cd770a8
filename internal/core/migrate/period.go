package migrate

import (
	"fmt"
	"time"
)

// Period compares what the guest dirtied with what was copied during a measuring period. All amounts are bytes of guest
// memory, before compression.
type Period struct {
	Copied, Dirtied int64
	// Left is what remains to be copied at the end of the period.
	Left int64
	Took time.Duration
}

// maxDirtyRatio is the highest ratio of dirty rate to throughput at which a copy counts as converging. Measurements of
// a steady guest differ by a few percent.
const maxDirtyRatio = 0.9

// Pause returns how long the guest would have to be paused now to copy the remaining memory.
func (p Period) Pause() time.Duration {
	if p.Copied <= 0 {
		return 0
	}
	return time.Duration(float64(p.Took) * float64(p.Left) / float64(p.Copied))
}

// Converges reports whether the remaining memory can be copied within the allowed downtime, or is shrinking.
func (p Period) Converges(allowed time.Duration) bool {
	return p.Pause() <= allowed || float64(p.Dirtied) <= maxDirtyRatio*float64(p.Copied)
}

// String describes a period that does not converge.
func (p Period) String() string {
	return fmt.Sprintf("the guest dirties memory as fast as it is copied (%.1f MiB/s dirtied, %.1f MiB/s copied, "+
		"%d MiB left)", mib(p.Dirtied)/p.Took.Seconds(), mib(p.Copied)/p.Took.Seconds(), p.Left>>20)
}

const (
	// longPeriod ends a period in which less than half of the remaining memory was copied. It evens out a guest's
	// bursts.
	longPeriod = 15 * time.Second
	// stallGap is the time without progress that counts as a stall. A period with a stall says nothing about the guest,
	// and is discarded. If the next one has a stall too, the link is bursty, and that period is extended to even the
	// bursts out.
	stallGap = 5 * time.Second
)

// meter measures each [Period]. QEMU learns what the guest has dirtied only when it synchronizes its dirty bitmap,
// which it counts in Progress.Round, so a period lies between two synchronizations. These need not be full passes over
// the memory: with auto-converge, QEMU 10 also synchronizes every five seconds.
type meter struct {
	last       Progress
	advancedAt time.Duration // when last.Copied last grew

	start Progress // of the period; zero during the first pass, whose empty pages overstate the throughput
	began time.Duration
	gap   time.Duration // the period's longest time without progress
	// stalled says that the previous period had a stall.
	stalled bool
}

// record adds a sample, and returns the period that ends with it, if any.
func (m meter) record(now time.Duration, p Progress) (_ meter, period Period, ended bool) {
	waiting := p.Copied == m.last.Copied
	if waiting {
		m.gap = max(m.gap, now-m.advancedAt)
	} else {
		m.advancedAt = now
	}
	synchronized := p.Round > m.last.Round && p.Round > 1
	stalled := m.gap >= stallGap
	if m.last = p; !synchronized || stalled && waiting && m.start.Round > 0 {
		return m, period, false
	}
	copied := p.Copied - m.start.Copied
	period = Period{
		Copied: copied, Dirtied: p.Remaining - m.start.Remaining + copied, Left: p.Remaining, Took: now - m.began,
	}
	valid := m.start.Round > 0 && (!stalled || m.stalled)
	if valid && (copied <= 0 || m.gap > period.Took/4 || 2*copied < m.start.Remaining && period.Took < longPeriod) {
		return m, period, false // too short to judge
	}
	m.start, m.began, m.gap, m.stalled = p, now, 0, stalled && m.start.Round > 0
	return m, period, valid
}
