// Package health judges the health of a storage or a guest network as one node sees it, and of a running guest. From
// timed observations, it decides whether a storage is lost or available, whether a network link is down or up, and
// whether a guest is unresponsive or has panicked. Each verdict comes with a reason.
//
// It is pure: internal/ha/health runs the probes and reads the clock, and internal/core/ha decides what to do about a
// fault.
//
// Invariants: time during which this process was paused never counts towards a timeout. No single observation changes a
// state, except a guest's report of a kernel panic. Start reading with [Params], then [Storage], [Link] and [Guest].
package health

import "time"

// Params are the timeouts and thresholds. Start from [DefaultParams].
type Params struct {
	// Tick is the longest interval between calls of Evaluate. A gap of more than two Ticks counts as two, because this
	// process must have been paused.
	Tick time.Duration

	// ProbeEvery is the interval between the probes of a storage.
	ProbeEvery time.Duration
	// LostAfter is the time without a successful probe after which a storage is lost. Hanging and failing probes share
	// one rule, so that nodes with the same fault detect it at nearly the same time ([Params.Spread]).
	LostAfter time.Duration
	// ErrorThreshold is the number of failures that make a storage lost even if some probes succeed. It counts
	// consecutive failed probes plus guests with an I/O error within ErrorWindow. Guests must have been reporting
	// errors for LostAfter.
	ErrorThreshold int
	ErrorWindow    time.Duration
	// SuccessThreshold is the number of consecutive successful probes after which a lost storage is available again.
	// There must also have been no guest error for ErrorWindow.
	SuccessThreshold int

	// LinkDown and LinkUp are how long a link must be continuously down or up before its state changes.
	LinkDown, LinkUp time.Duration

	// PingEvery is the delay between pings of a guest agent. PingFirst replaces it until the guest agent has responded
	// once since the guest started. PingTimeout is the timeout of a ping.
	PingEvery, PingFirst, PingTimeout time.Duration
	// MaxMissedPings is the number of consecutive failed pings after which a guest agent is unresponsive.
	MaxMissedPings int
}

// DefaultParams returns the production values.
func DefaultParams() Params {
	return Params{
		Tick: time.Second,
		// A storage is lost 12 to 15 s after it begins to hang or fail. Its guests should run elsewhere within 30 s:
		// the HA manager waits 6 s (Spread) for other nodes to report the same fault, which leaves 9 s for the
		// relocation on a busy machine.
		ProbeEvery: 3 * time.Second, LostAfter: 12 * time.Second, ErrorThreshold: 3, ErrorWindow: 15 * time.Second,
		SuccessThreshold: 10, // 30 s; guests that moved back too early might have to leave again
		// A switch reconverges, or a bond fails over, in less than 3 s.
		LinkDown: 3 * time.Second, LinkUp: 10 * time.Second,
		// A guest agent is unresponsive at most 3·(10 + 5) s after its last response, which tolerates a guest that is
		// paging. PingFirst is short because other guests may be waiting for the first response.
		PingEvery: 10 * time.Second, PingFirst: 2 * time.Second, PingTimeout: 5 * time.Second, MaxMissedPings: 3,
	}
}

// Spread is the largest difference between the times at which two nodes report the same storage fault. Their probes are
// up to ProbeEvery out of phase, and evaluating, publishing and reading the result take a Tick each.
func (p Params) Spread() time.Duration { return p.ProbeEvery + 3*p.Tick }

// stopwatch measures the time between evaluations, excluding long pauses.
type stopwatch struct {
	begun bool
	last  time.Time
}

// step returns the time since the last call, capped at two ticks; 0 for the first call.
func (p *stopwatch) step(now time.Time, tick time.Duration) time.Duration {
	d := now.Sub(p.last)
	if !p.begun {
		d = 0
	}
	p.begun, p.last = true, now
	return min(max(d, 0), 2*tick)
}
