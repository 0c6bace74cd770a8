package lease

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// OnDeadline is what the guard (the node's self-fencing daemon) does with a group (one guest's cgroup) when the lease
// expires.
type OnDeadline string

const (
	// FreezeGroup freezes the group; it is thawed if the lease is renewed with the same epoch.
	FreezeGroup OnDeadline = "freeze"
	// ResetMachine kills the group and resets the machine. It is for storage that can receive late writes, which arrive
	// after the writing process is frozen or dead.
	ResetMachine OnDeadline = "reset"
)

// Group is a protected guest, that is, one that is registered with the guard: a cgroup with a VM's QEMU process, or
// with a container and its storage daemon.
type Group struct {
	Name string `json:"name"`
	// Cgroup is the path of the cgroup directory.
	Cgroup string `json:"cgroup"`
	// Epoch is the node's epoch (a counter that rises each time the node is fenced) under which the guest was started.
	Epoch      uint64     `json:"epoch"`
	OnDeadline OnDeadline `json:"on_deadline"`
	// BlockNetwork says that late writes can come only from the group's own sockets. It replaces ResetMachine: the
	// group is frozen, and counts as frozen or dead only when its sockets can no longer send. A guard that does not
	// know the field, or cannot block, resets the machine.
	BlockNetwork bool `json:"block_network,omitempty"`
	// FenceMarkers are the files on shared storage (like SBD's poison pill) from which the guard learns of a newer
	// epoch while the group is frozen.
	FenceMarkers []string `json:"pills,omitempty"`
}

// Resets reports whether the machine is reset for this group when the lease ends.
func (g Group) Resets() bool { return g.OnDeadline == ResetMachine && !g.BlockNetwork }

// GroupState is the state of a group.
type GroupState string

// The states of a group. A group that is confirmed dead is removed.
const (
	Running  GroupState = "running"
	Freezing GroupState = "freezing" // requested, not confirmed
	Frozen   GroupState = "frozen"   // confirmed
	Killing  GroupState = "killing"  // requested, not confirmed; irreversible
)

// GroupStatus is a group and its state.
type GroupStatus struct {
	Group
	State GroupState `json:"state"`
}

// GuardEvent is an input to a Guard.
type GuardEvent interface{ isGuardEvent() }

// GuardAction is an output of a Guard. Actions must be executed in order and be idempotent, because they are repeated
// until Done reports success.
type GuardAction interface{ isGuardAction() }

type (
	// Renewal allows protected guests of Epoch to run until Deadline. It is rejected if a newer epoch is known, or if
	// the deadline is more than one lease away.
	Renewal struct {
		Epoch    uint64
		Deadline time.Duration
	}
	// ProtectGroup puts a group under the guard. It is rejected without a valid lease of the group's epoch. Repeating
	// it updates the policy and the fence markers.
	ProtectGroup struct{ Group Group }
	// UnprotectGroup releases a group, whether or not it has processes. It is rejected unless the lease is valid,
	// because a frozen guest must stay under the guard. An unknown name is not an error.
	UnprotectGroup struct{ Name string }
	// FenceOrder reports that the node was fenced: groups of epochs before Epoch must be killed, and a lease of such an
	// epoch ends.
	FenceOrder struct{ Epoch uint64 }
	// FenceMarkerRead reports that a fence marker on a shared storage contains Epoch.
	FenceMarkerRead struct{ Epoch uint64 }
	// Done reports the results of actions. Groups are identified by name.
	Done struct {
		Frozen     []string // confirmed frozen by the kernel, and blocked if they have BlockNetwork
		Dead       []string // empty and closed to new processes, and blocked likewise
		ThawFailed []string // still frozen
		Fed        bool     // the watchdog was fed just before this event's time
	}
)

type (
	// Freeze asks to freeze a group and report whether that is confirmed.
	Freeze struct{ Group Group }
	// Thaw asks to resume a frozen group.
	Thaw struct{ Group Group }
	// Kill asks to kill a group and report when it is dead.
	Kill struct{ Group Group }
	// Feed asks to feed the watchdog, which includes opening it, and to report Fed.
	Feed struct{}
	// Reset asks to reset the machine now.
	Reset struct{ Reason string }
)

func (Tick) isGuardEvent()            {}
func (Renewal) isGuardEvent()         {}
func (ProtectGroup) isGuardEvent()    {}
func (UnprotectGroup) isGuardEvent()  {}
func (FenceOrder) isGuardEvent()      {}
func (FenceMarkerRead) isGuardEvent() {}
func (Done) isGuardEvent()            {}

func (Freeze) isGuardAction() {}
func (Thaw) isGuardAction()   {}
func (Kill) isGuardAction()   {}
func (Feed) isGuardAction()   {}
func (Reset) isGuardAction()  {}

// trackedGroup is a group, its state and the time at which it entered that state.
type trackedGroup struct {
	Group
	state GroupState
	since time.Duration
}

// Guard is the state machine of the guard. It is a value; Step returns the next one.
type Guard struct {
	p        Params
	watchdog bool

	leased      bool
	epoch       uint64
	deadline    time.Duration
	newestEpoch uint64 // the newest epoch seen, from any source

	groups []trackedGroup // sorted by name

	watchdogArmed bool          // the watchdog was fed at least once
	fedAt         time.Duration // no feed happened after this time
	resetReason   string        // why the machine is being reset; never cleared
	resetAt       time.Duration // when Reset was last requested
}

// NewGuard returns a guard that starts at now. Without a watchdog, a hung guard protects nothing. inherited are the
// groups that a previous guard process left in this boot. Their deadline is unknown, so they are frozen at once and
// count as unsafe until the freeze is confirmed.
func NewGuard(p Params, watchdog bool, now time.Duration, inherited []Group) Guard {
	g := Guard{p: p, watchdog: watchdog, fedAt: now}
	for _, f := range inherited {
		g.put(trackedGroup{Group: f, state: Freezing, since: now})
		g.newestEpoch = max(g.newestEpoch, f.Epoch)
	}
	return g
}

// Step applies an event at now and returns the actions to execute. An error means that the event was rejected and had
// no effect; actions that are due because of the time are still returned.
func (g Guard) Step(now time.Duration, ev GuardEvent) (Guard, []GuardAction, error) {
	next := g.clone()
	err := next.apply(now, ev)
	if err != nil {
		next = g.clone()
	}
	actions := next.reconcile(now)
	return next, actions, err
}

// Retime returns the guard with other timings. The caller has just armed and fed the watchdog, if there is one, with a
// timeout of p.Watchdog.
func (g Guard) Retime(now time.Duration, p Params) Guard {
	g.p, g.watchdogArmed, g.fedAt = p, g.watchdog, now
	g.deadline = min(g.deadline, now+p.Lease)
	return g
}

// Params returns the guard's timings.
func (g Guard) Params() Params { return g.p }

// Next returns the latest time at which Step must be called again. It is before now if a freeze is overdue.
func (g Guard) Next(now time.Duration) time.Duration {
	const confirmInterval = 10 * time.Millisecond // for polling an unconfirmed freeze or kill
	at := now + g.p.feedEvery()
	for _, m := range g.groups {
		switch m.state {
		case Freezing, Killing:
			return now + min(confirmInterval, g.p.feedEvery())
		case Running:
			at = min(at, g.freezeAt())
		case Frozen:
		}
	}
	return at
}

// FenceMarkers returns the sorted paths of the markers to read now: those of freezing and frozen groups.
func (g Guard) FenceMarkers() []string {
	var paths []string
	for _, m := range g.groups {
		if m.state == Frozen || m.state == Freezing {
			paths = append(paths, m.FenceMarkers...)
		}
	}
	slices.Sort(paths)
	return slices.Compact(paths)
}

// Groups returns all groups, sorted by name.
func (g Guard) Groups() []GroupStatus {
	out := make([]GroupStatus, 0, len(g.groups))
	for _, m := range g.groups {
		out = append(out, GroupStatus{Group: m.Group, State: m.state})
	}
	return out
}

// Lease returns the epoch and the deadline; ok is false before the first renewal and after the node was fenced.
func (g Guard) Lease() (epoch uint64, deadline time.Duration, ok bool) {
	return g.epoch, g.deadline, g.leased
}

// Epoch returns the newest epoch that the guard has seen.
func (g Guard) Epoch() uint64 { return g.newestEpoch }

// Clean reports whether all groups of epochs before epoch are gone, so that the node may register again.
func (g Guard) Clean(epoch uint64) bool {
	return !slices.ContainsFunc(g.groups, func(m trackedGroup) bool { return m.Epoch < epoch })
}

// Resetting returns the reason why the machine is being reset, or "".
func (g Guard) Resetting() string { return g.resetReason }

func (g Guard) clone() Guard {
	g.groups = slices.Clone(g.groups)
	return g
}

func (g *Guard) apply(now time.Duration, ev GuardEvent) error {
	switch ev := ev.(type) {
	case Tick:
	case Renewal:
		return g.renewed(now, ev)
	case ProtectGroup:
		return g.protect(now, ev.Group)
	case UnprotectGroup:
		return g.unprotect(now, ev.Name)
	case FenceOrder:
		g.fence(now, ev.Epoch)
	case FenceMarkerRead:
		g.fence(now, ev.Epoch)
	case Done:
		g.done(now, ev)
	}
	return nil
}

func (g *Guard) renewed(now time.Duration, ev Renewal) error {
	if ev.Epoch < g.newestEpoch {
		return model.Errorf(model.ErrConflict, "lease of epoch %d rejected: this node was fenced in epoch %d",
			ev.Epoch, g.newestEpoch)
	}
	if ev.Deadline > now+g.p.Lease {
		return model.Invalidf("deadline", "is %v away, which exceeds the lease duration (%v)",
			ev.Deadline-now, g.p.Lease)
	}
	if !g.leased || ev.Epoch > g.epoch {
		g.killBefore(now, ev.Epoch)
		g.leased, g.epoch, g.newestEpoch, g.deadline = true, ev.Epoch, ev.Epoch, ev.Deadline
		return nil
	}
	g.deadline = max(g.deadline, ev.Deadline)
	return nil
}

func (g *Guard) protect(now time.Duration, p Group) error {
	switch {
	case p.Name == "":
		return model.Invalidf("name", "a group name is required")
	case p.OnDeadline != FreezeGroup && p.OnDeadline != ResetMachine:
		return model.Invalidf("on_deadline", "unknown action %q; use freeze or reset", p.OnDeadline)
	case g.resetReason != "":
		return model.Errorf(model.ErrUnavailable, "cannot protect guest %s: the node is being reset: %s",
			p.Name, g.resetReason)
	case g.watchdog && !g.watchdogArmed:
		return model.Errorf(model.ErrUnavailable, "cannot protect guest %s: the watchdog is not armed yet", p.Name)
	case !g.leased || now >= g.freezeAt():
		return model.Errorf(model.ErrUnavailable, "cannot protect guest %s: this node has no valid lease", p.Name)
	case p.Epoch != g.epoch:
		return model.Errorf(model.ErrConflict, "cannot protect guest %s in epoch %d: the lease belongs to epoch %d",
			p.Name, p.Epoch, g.epoch)
	case !g.mayRun(now):
		return model.Errorf(model.ErrUnavailable,
			"cannot protect guest %s: the remaining lease is too short for the watchdog; retry in a second", p.Name)
	}
	m := trackedGroup{Group: p, state: Running, since: now}
	if i, found := g.find(p.Name); found {
		old := g.groups[i]
		if old.state == Killing {
			return model.Errorf(model.ErrBusy,
				"cannot protect guest %s: its processes from epoch %d are still being killed", p.Name, old.Epoch)
		}
		if old.Cgroup != p.Cgroup {
			return model.Errorf(model.ErrExists, "guest %s is already protected in cgroup %s", p.Name, old.Cgroup)
		}
		m.state, m.since = old.state, old.since
	}
	g.put(m)
	return nil
}

func (g *Guard) unprotect(now time.Duration, name string) error {
	i, found := g.find(name)
	if !found {
		return nil
	}
	if g.groups[i].state != Running || !g.mayRun(now) {
		return model.Errorf(model.ErrBusy,
			"cannot release guest %s: it is %s; it resumes when the lease is renewed, or is killed if the node "+
				"was fenced",
			name, g.groups[i].state)
	}
	g.groups = slices.Delete(g.groups, i, i+1)
	return nil
}

// fence kills the groups and ends the lease of epochs before epoch.
func (g *Guard) fence(now time.Duration, epoch uint64) {
	g.killBefore(now, epoch)
	g.newestEpoch = max(g.newestEpoch, epoch)
	if g.epoch < epoch {
		g.leased, g.deadline = false, 0
	}
}

// killBefore marks all groups of earlier epochs for killing.
func (g *Guard) killBefore(now time.Duration, epoch uint64) {
	for i := range g.groups {
		if g.groups[i].Epoch < epoch {
			g.groups[i].enter(Killing, now)
		}
	}
}

func (m *trackedGroup) enter(s GroupState, now time.Duration) {
	if m.state != s {
		m.state, m.since = s, now
	}
}

func (g *Guard) done(now time.Duration, ev Done) {
	for _, name := range ev.Frozen {
		if i, found := g.find(name); found && g.groups[i].state == Freezing {
			g.groups[i].enter(Frozen, now)
		}
	}
	for _, name := range ev.ThawFailed {
		if i, found := g.find(name); found && g.groups[i].state == Running {
			g.groups[i].enter(Freezing, now)
		}
	}
	for _, name := range ev.Dead {
		if i, found := g.find(name); found && g.groups[i].state == Killing {
			g.groups = slices.Delete(g.groups, i, i+1)
		}
	}
	if ev.Fed {
		g.watchdogArmed, g.fedAt = true, now
	}
}

// reconcile moves every group to the state required at now and returns the actions for that.
func (g *Guard) reconcile(now time.Duration) []GuardAction {
	g.checkReset(now)
	var actions []GuardAction
	run := g.mayRun(now)
	for i := range g.groups {
		m := &g.groups[i]
		switch {
		case m.state == Killing:
			actions = append(actions, Kill{Group: m.Group})
		case run && m.state != Running:
			m.enter(Running, now)
			actions = append(actions, Thaw{Group: m.Group})
		case !run && m.state != Frozen:
			m.enter(Freezing, now)
			actions = append(actions, Freeze{Group: m.Group})
		}
	}
	if g.resetReason != "" && (g.resetAt == 0 || now >= g.resetAt+g.p.feedEvery()) {
		g.resetAt = now
		actions = append(actions, Reset{Reason: g.resetReason})
	}
	if g.mayFeed(now) && (!g.watchdogArmed || now >= g.fedAt+g.p.feedEvery()) {
		g.fedAt = now
		actions = append(actions, Feed{})
	}
	return actions
}

// checkReset decides to reset the machine if the lease ends for a group that requires a reset, or if a freeze or kill
// is not confirmed in time.
func (g *Guard) checkReset(now time.Duration) {
	for i := range g.groups {
		m := &g.groups[i]
		reason := ""
		switch {
		case m.state == Killing && now >= m.since+g.p.Watchdog:
			reason = fmt.Sprintf("guest %s cannot be killed", m.Name)
		case m.state == Freezing && now >= m.since+g.p.confirmWithin():
			reason = fmt.Sprintf("guest %s cannot be frozen", m.Name)
		case !m.Resets() || m.state == Killing:
		case g.leased && now >= g.deadline-g.p.FreezeMargin:
			reason = fmt.Sprintf("the lease expired, and guest %s may have writes in flight", m.Name)
		case !g.leased && now >= m.since+g.p.Watchdog:
			reason = fmt.Sprintf("no lease was obtained, and guest %s may have writes in flight", m.Name)
		}
		if reason == "" {
			continue
		}
		m.enter(Killing, now)
		if g.resetReason == "" {
			g.resetReason = reason
		}
	}
}

// freezeAt returns the time at which the guard starts to freeze groups.
func (g *Guard) freezeAt() time.Duration { return g.deadline - g.p.FreezeMargin - g.p.WatchdogSpread }

// mayRun reports whether protected groups may run at now: the lease is valid, and if the guard hung now, the watchdog
// would reset the machine no later than the deadline.
func (g *Guard) mayRun(now time.Duration) bool {
	return g.leased && now < g.freezeAt() && (!g.watchdog || g.fedAt+g.p.Watchdog <= g.deadline) && g.resetReason == ""
}

// mayFeed reports whether the machine can safely run for another watchdog timeout, even if the guard fails.
func (g *Guard) mayFeed(now time.Duration) bool {
	if !g.watchdog || g.resetReason != "" {
		return false
	}
	leaseOutlastsWatchdog := g.leased && now+g.p.Watchdog+g.p.feedSlack() <= g.deadline
	for _, m := range g.groups {
		safe := m.state == Frozen && (m.OnDeadline == FreezeGroup || m.BlockNetwork)
		if m.state == Killing || (!safe && !leaseOutlastsWatchdog) {
			return false
		}
	}
	return true
}

func (g *Guard) find(name string) (int, bool) {
	return slices.BinarySearchFunc(g.groups, name, func(m trackedGroup, name string) int {
		return strings.Compare(m.Name, name)
	})
}

func (g *Guard) put(m trackedGroup) {
	i, found := g.find(m.Name)
	if found {
		g.groups[i] = m
		return
	}
	g.groups = slices.Insert(g.groups, i, m)
}
