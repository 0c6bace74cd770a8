package lease

import (
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// Params are the lease timings. They must be the same on all nodes of a cluster.
type Params struct {
	// Lease (L) is how long after sending a renewal a node may run HA-managed guests. The guard (the node's
	// self-fencing daemon) freezes them by that deadline.
	Lease time.Duration
	// Renew (R) is the interval between renewals.
	Renew time.Duration
	// Watchdog (W) is the time from the last feed until the watchdog resets the machine.
	Watchdog time.Duration
	// WatchdogSpread is how much earlier than Watchdog the device may reset the machine; 0 for most devices. The guard
	// freezes that much earlier, so that the freeze is confirmed before the earliest reset.
	WatchdogSpread time.Duration
	// FreezeMargin is how long before the deadline the guard begins to freeze.
	FreezeMargin time.Duration
	// InFlight (F) is how long a write that QEMU has submitted to the kernel may remain in flight.
	InFlight time.Duration
	// ClockErrorPPM (ε) is how much faster or slower than true time any node's clock may run.
	ClockErrorPPM int
	// Slowdown multiplies the timeouts that are not part of the safety argument; see Stretch. 0 means 1.
	Slowdown int
}

// DefaultParams returns the production timings. A network outage shorter than eight seconds does not affect guests, and
// a dead node's guests are taken over after 10.52 s.
func DefaultParams() Params {
	return Params{
		Lease:         10 * time.Second,
		Renew:         time.Second,
		Watchdog:      5 * time.Second,
		FreezeMargin:  time.Second,
		InFlight:      500 * time.Millisecond,
		ClockErrorPPM: 1000, // ten times the error of an undisciplined quartz clock
	}
}

// The timing profiles. A cluster's profile is chosen when the cluster is created.
const (
	ProfileDefault = "default"
	ProfileFast    = "fast"
	ProfileSlow    = "slow"
)

// Profile returns the timings of a profile. "" means the default, as in clusters that predate profiles. A cluster's
// profile never changes: a node with a longer lease than the others would still run its guests after they were taken
// over.
func Profile(name string) (Params, error) {
	p := DefaultParams()
	switch name {
	case "", ProfileDefault:
	case ProfileFast:
		// For networks whose outages are shorter than this lease. Takeover starts after 5.51 s.
		p.Lease, p.Renew, p.Watchdog = 5*time.Second, 250*time.Millisecond, 3*time.Second
	case ProfileSlow:
		// For emulated or overloaded machines. Takeover starts after 42.08 s.
		p.Lease, p.Renew, p.Watchdog = 40*time.Second, 2*time.Second, 12*time.Second
		p.FreezeMargin, p.InFlight, p.Slowdown = 5*time.Second, 2*time.Second, 4
	default:
		return Params{}, model.Invalidf("ha-profile", "unknown profile %q; use default, fast or slow", name)
	}
	return p, nil
}

// GuardParams are the timings of a guard whose agent has not named a profile: the default lease and the fast profile's
// watchdog timeout. The guard receives each deadline from the agent, so these timings work for both profiles.
func GuardParams() Params {
	p := DefaultParams()
	p.Watchdog = 3 * time.Second
	return p
}

// GuardProfile returns the timings of a guard in a cluster with the named profile.
func GuardProfile(name string) (Params, error) {
	if name == "" || name == ProfileDefault {
		return GuardParams(), nil
	}
	return Profile(name)
}

// LongestWatchdog is the longest watchdog timeout that does not reset a healthy node.
func (p Params) LongestWatchdog() time.Duration { return p.Lease - p.FreezeMargin - 2*p.Renew }

// WithWatchdog returns the timings for a device that resets the machine between earliest and latest after a feeding.
func (p Params) WithWatchdog(earliest, latest time.Duration) Params {
	p.Watchdog, p.WatchdogSpread = latest, latest-earliest
	return p
}

// Serves reports whether a guard with the timings p can serve an agent with the timings of other.
func (p Params) Serves(other Params) bool {
	return p.Lease >= other.Lease && p.FreezeMargin == other.FreezeMargin && p.Watchdog <= other.LongestWatchdog()
}

// Stretch scales a timeout that was chosen for real hardware to the profile.
func (p Params) Stretch(d time.Duration) time.Duration { return d * time.Duration(max(p.Slowdown, 1)) }

// TakeoverDelay is how long after the arrival of a node's last renewal its guests may be taken over: L(1+2ε)+F. The
// factor two is one ε for a slow clock on the lease holder, and one for a fast clock on the node that takes over.
func (p Params) TakeoverDelay() time.Duration { return p.Lease + p.drift() + p.InFlight }

// SuspectAfter is the time without a renewal after which a node is shown as suspect: two missed renewals plus half an
// interval for a late one, and at least a fifth of the lease. By default, a node is thus suspect 1.5 to 2.5 intervals
// after it dies. A leader election in the store can take longer, but then no node renews and none is suspected.
func (p Params) SuspectAfter() time.Duration { return max(5*p.Renew/2, p.Lease/5) }

// FenceDelay is how long a node must be unresponsive before a device may fence it.
func (p Params) FenceDelay() time.Duration { return p.Lease * 3 / 5 }

// IsolatedAfter is the gap in a node's own renewals after which it stops judging other nodes, and also how long it
// waits to do so again once its renewals resume.
func (p Params) IsolatedAfter() time.Duration { return p.Lease / 2 }

// drift is 2εL.
func (p Params) drift() time.Duration {
	return time.Duration(2 * int64(p.Lease) / 1_000_000 * int64(p.ClockErrorPPM))
}

// Validate returns model.ErrInvalid for timings that break the safety argument or would disturb a healthy node.
func (p Params) Validate() error {
	switch {
	case p.Lease <= 0 || p.Renew <= 0 || p.Watchdog <= 0 || p.FreezeMargin <= 0:
		return model.Invalidf("lease",
			"the lease, renewal interval, watchdog timeout and freeze margin must all be greater than 0")
	case p.Lease > time.Hour:
		return model.Invalidf("lease",
			"a lease of %v exceeds the maximum of one hour and would delay recovery for too long", p.Lease)
	case p.WatchdogSpread < 0 || p.WatchdogSpread >= p.Watchdog:
		return model.Invalidf("watchdog", "the watchdog's spread of %v must be at least 0 and below its timeout of %v",
			p.WatchdogSpread, p.Watchdog)
	case p.InFlight < 0:
		return model.Invalidf("in-flight", "the allowance for in-flight writes must not be negative, got %v",
			p.InFlight)
	case p.ClockErrorPPM < 0 || p.ClockErrorPPM > 100_000:
		return model.Invalidf("clock-error", "the clock error must be between 0 and 100000 ppm, got %d",
			p.ClockErrorPPM)
	case p.Lease < 3*p.Renew:
		return model.Invalidf("renew",
			"a lease of %v renewed every %v expires after two lost renewals; renew at least three times per lease",
			p.Lease, p.Renew)
	case p.Watchdog > p.LongestWatchdog():
		return model.Invalidf("watchdog",
			"watchdog timeout %v, freeze margin %v and two renewal intervals of %v exceed the lease of %v, so "+
				"the watchdog could reset a healthy node", p.Watchdog, p.FreezeMargin, p.Renew, p.Lease)
	case p.secondOrder() > p.InFlight:
		return model.Invalidf("in-flight",
			"with a clock error of %d ppm, a lease can outlast the recovering node's wait by %v; "+
				"the allowance for in-flight writes must be longer than that",
			p.ClockErrorPPM, p.secondOrder())
	}
	return nil
}

// secondOrder bounds the error of approximating (1+ε)/(1−ε) by 1+2ε, the factor by which a lease on a slow clock
// outlasts the wait on a fast clock. The error is 2ε²/(1−ε) of the lease, with ε at most 0.1.
func (p Params) secondOrder() time.Duration {
	e := float64(p.ClockErrorPPM) / 1e6
	return time.Duration(float64(p.Lease)*2*e*e/(1-e)) + 1
}

// feedEvery is the interval at which the guard feeds the watchdog and checks its groups.
func (p Params) feedEvery() time.Duration { return min(p.Watchdog/10, p.FreezeMargin/4) }

// feedSlack is the time allowed between the decision to feed and the feed.
func (p Params) feedSlack() time.Duration { return p.FreezeMargin / 20 }

// confirmWithin is the timeout for the confirmation of a freeze.
func (p Params) confirmWithin() time.Duration { return p.FreezeMargin * 3 / 4 }
