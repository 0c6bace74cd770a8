package ha

import (
	"time"

	"sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/lease"
)

// Params are the times by which both state machines go. Take [DefaultParams] and change what differs.
type Params struct {
	// Suspect: a node silent for so long is no target any more, and if it is the manager's, it is replaced.
	Suspect time.Duration
	// Poll is how often a view is asked for while a node is silent and may not be taken yet, so it delays a failover.
	Poll time.Duration
	// Retry is the wait after an action that failed. It grows to RetryMax while the action keeps failing.
	Retry, RetryMax time.Duration
	// ShowAfter is how long an action meets conflicts, or finds no quorum, before the guest's status shows the error.
	ShowAfter time.Duration
	// MoveTimeout: a planned move whose step has failed for so long, for whatever reason, is given up.
	MoveTimeout time.Duration
	// Unable is how often a view is asked for while there is no quorum or no valid lease: nothing in the store tells of their return, so
	// whoever misses it must not stand still for ever.
	Unable time.Duration
	// LockRetry and LockPatience: how soon, and for how long, a start is repeated while the image or the guest's configuration is locked. The longer that
	// lasts the rarer, unless a node was fenced that may hold the image.
	LockRetry, LockPatience time.Duration
	// BackoffFirst and BackoffMax: the waits before the start of a guest that keeps dying or does not start are
	// 0, BackoffFirst, then twice the last one, up to BackoffMax.
	BackoffFirst, BackoffMax time.Duration
	// Stable: a guest that ran for so long starts again without a wait.
	Stable time.Duration
	// Ask: a node not heard of by any path for so long is asked for a proof of its death, AskEvery so often. Off that was
	// read for Confirm, by one answer or by two, with no sign of life in between or after, is one.
	Ask, AskEvery, Confirm time.Duration
	// RefusedFirst and RefusedMax: a method that gave no answer twice in a row for one reason is asked again after RefusedFirst, then twice the
	// last wait, up to RefusedMax.
	RefusedFirst, RefusedMax time.Duration
	// FenceDelay: a node not heard of by any path for so long is shot, if a guest would be recovered by it.
	FenceDelay time.Duration
	// TakeAfter is the lease's own wait (lease.Params.TakeAfter).
	TakeAfter time.Duration
	// InFlight is how long a write of a QEMU that has ended may be under way on a shared storage (lease.Params.InFlight): the guest starts here again
	// no sooner, because its successor must not be overtaken.
	InFlight time.Duration
	// RebootPatience is how long the guests of a node that reboots in order wait for it, where the policy does not freeze them.
	RebootPatience time.Duration
	// FleeAfter: a guest leaves a node for a storage that this has lost when the loss has been on record for so long. By then all other nodes that
	// share the fault have told it (health.Params.Spread), so those that have not are well. Nor does a guest leave until so long after another node has regained the storage. 0 waits for nobody.
	FleeAfter time.Duration
	// AwayPatience: starts that fail for want of a storage that their node does not say to have lost are the guest's failures after so long. A node tells a
	// loss in less.
	AwayPatience time.Duration
	// Permit is how long a guest that may start only by the manager's word waits for that word.
	Permit time.Duration
	// DependencyPatience: a guest that waits so long for others to run starts without them.
	DependencyPatience time.Duration
	// StopTries: a guest that could not be stopped so often is in error.
	StopTries int
	// MoveBackoff: a guest whose move failed waits so long until the manager tries again, twice as long each further time, up to MoveBackoffMax.
	MoveBackoff, MoveBackoffMax time.Duration
	// MovesPerNode is how many guests may move to or from a node at a time, by the manager's choice.
	MovesPerNode int
	// A node that was silent FlapCount times within FlapWindow is quarantined: no target for Quarantine after the last.
	FlapCount              int
	FlapWindow, Quarantine time.Duration
	// Remeasure is how often the balance is looked at where it is made by what was measured: of measurements nobody is told.
	Remeasure time.Duration
}

// DefaultParams are those of production.
func DefaultParams() Params {
	return Params{
		Suspect:      lease.DefaultParams().SuspectAfter(),
		Poll:         100 * time.Millisecond,
		Retry:        250 * time.Millisecond,
		Unable:       time.Second, // the agent tells much sooner; this is for what it misses
		LockRetry:    250 * time.Millisecond,
		LockPatience: 100 * time.Second, // an NFS server keeps the locks of a node that is lost for 90 s
		BackoffFirst: time.Second,
		BackoffMax:   30 * time.Second,
		Stable:       time.Minute,

		RetryMax:    5 * time.Second,
		ShowAfter:   2 * time.Second,  // an election
		MoveTimeout: 10 * time.Second, // the guest may be down meanwhile

		Ask:            2 * time.Second, // asking harms nobody
		AskEvery:       250 * time.Millisecond,
		Confirm:        500 * time.Millisecond,
		RefusedFirst:   time.Second,
		RefusedMax:     10 * time.Second,
		FenceDelay:     6 * time.Second,
		TakeAfter:      lease.DefaultParams().TakeAfter(),
		InFlight:       lease.DefaultParams().InFlight,
		RebootPatience: time.Minute, // the delay after which Proxmox VE would recover them
		FleeAfter:      health.DefaultParams().Spread(),
		AwayPatience:   45 * time.Second, // LostAfter, a probe, and half a minute for a node that was cut off to be sure
		Permit:         5 * time.Second,
		StopTries:      3,
		// Longer than any guest takes to boot; it ends the wait of those that wait for each other.
		DependencyPatience: 5 * time.Minute,
		MoveBackoff:        2 * time.Second,
		MoveBackoffMax:     30 * time.Second,
		MovesPerNode:       4,
		FlapCount:          3,
		FlapWindow:         10 * time.Minute,
		Quarantine:         10 * time.Minute,
		Remeasure:          10 * time.Second, // the least time between two records of one node
	}
}
