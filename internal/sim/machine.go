package sim

import (
	"time"

	"sauh.dev/sauh/internal/core/lease"
)

// quirks are the ways in which a node's kernel and watchdog differ from the ideal ones.
type quirks struct {
	// kernelThreads puts a kernel thread into each guest's cgroup, as KVM does on Linux 6.1, so it never reports
	// "frozen 1".
	kernelThreads bool
	// countdowns is set for an iTCO watchdog, which resets after one or two countdowns, depending on the board. It is 0
	// for other devices.
	countdowns int
	// cannotBlock means that the guard (the node's self-fencing daemon) is from an earlier release, or that the kernel
	// has no cgroup BPF programs.
	cannotBlock bool
}

// iTCOTimeout is the shortest countdown of an iTCO watchdog.
const iTCOTimeout = 3 * time.Second

// drawQuirks gives nodes random quirks. It has its own random numbers, so that it changes nothing else about a seed's
// cluster.
func (s *sim) drawQuirks() {
	r := newRNG(s.seed ^ 0x9a1c)
	intel := s.seed%2 == 0
	for _, n := range s.nodes {
		n.quirks.kernelThreads = r.chance(50)
		if r.chance(25) && intel && 2*iTCOTimeout <= s.params.LongestWatchdog() {
			n.quirks.countdowns = 1 + r.n(2)
		}
	}
}

// guardParams are the timings that the node's guard derives from its watchdog.
func (n *node) guardParams() lease.Params {
	switch {
	case n.quirks.countdowns == 0:
		return n.s.params
	case n.s.mutation == mutCountdownOnce:
		return n.s.params.WithWatchdog(iTCOTimeout, iTCOTimeout)
	}
	return n.s.params.WithWatchdog(iTCOTimeout, 2*iTCOTimeout)
}

// watchdogDelay returns the actual time from the last feed until the watchdog resets the machine.
func (n *node) watchdogDelay() time.Duration {
	if n.quirks.countdowns == 0 {
		return n.s.params.Watchdog
	}
	return time.Duration(n.quirks.countdowns) * iTCOTimeout
}

// confirmsFrozen reports whether the guard can see that a frozen group is frozen.
func (n *node) confirmsFrozen(g *cgroup) bool {
	if g.q != nil && g.q.g.isContainer() {
		return !g.q.waitsForDaemon || n.s.mutation != mutAwaitsPayload
	}
	return !n.quirks.kernelThreads || g.q == nil || n.s.mutation != mutEventsOnly
}

// reboot simulates reboot(2): the kernel stops the watchdog and then shuts down each device, which can take long. The
// calling guard never returns, and the kernel can still send the writes that it has queued.
func (n *node) reboot(why string) {
	n.watchdog.armed = false
	n.s.stop(&n.guardProc)
	n.s.after(n.s.rng.between(time.Second, time.Minute), &n.machine, func() { n.reset(why) })
}
