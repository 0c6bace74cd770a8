package ha

import (
	"time"

	"sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/lease"
)

// Params are the timings and limits of both state machines. Start from [DefaultParams].
type Params struct {
	// Suspect is the time without a renewal after which a node is no longer a target, and its manager is replaced.
	Suspect time.Duration
	// Poll is the interval between views while an unresponsive node may not be taken over yet. It adds to the failover
	// time.
	Poll time.Duration
	// Retry is the delay after a failed action. It grows to RetryMax while the action keeps failing.
	Retry, RetryMax time.Duration
	// ShowAfter is how long an action must fail with conflicts or without quorum before the guest's status shows the
	// error.
	ShowAfter time.Duration
	// MoveTimeout is how long a step of a planned move may keep failing, for any reason, before the move is abandoned.
	MoveTimeout time.Duration
	// NoQuorumPoll is the interval between views while there is no quorum or no valid lease. No store event signals
	// their return, so a missed notification would otherwise stall the state machine forever.
	NoQuorumPoll time.Duration
	// LockRetry and LockTimeout are the interval and the total time for retrying a start while the image or the
	// configuration is locked. The interval grows over time, unless a fenced node may hold the image lock.
	LockRetry, LockTimeout time.Duration
	// BackoffFirst and BackoffMax set the delays before starting a guest that keeps exiting or failing to start: 0,
	// BackoffFirst, and then doubling up to BackoffMax.
	BackoffFirst, BackoffMax time.Duration
	// Stable is the uptime after which a guest is restarted without delay.
	Stable time.Duration
	// QueryAfter is the time without any sign of life after which a node's fence devices are queried, every
	// QueryInterval. The node is proven off if it reads as off for ConfirmOff, in one result or across two, with no
	// sign of life in between or afterwards.
	QueryAfter, QueryInterval, ConfirmOff time.Duration
	// QueryBackoffFirst and QueryBackoffMax apply to a method whose queries fail repeatedly for the same reason. The
	// delay is QueryBackoffFirst after the second failure, and doubles up to QueryBackoffMax.
	QueryBackoffFirst, QueryBackoffMax time.Duration
	// FenceDelay is the time without any sign of life after which a device fences a node, if that allows a guest to be
	// recovered.
	FenceDelay time.Duration
	// TakeoverDelay is lease.Params.TakeoverDelay: the time from a node's last renewal until its guests may be taken
	// over.
	TakeoverDelay time.Duration
	// InFlight is how long writes of an exited QEMU may remain in flight to shared storage (lease.Params.InFlight). A
	// restart waits that long, so that old writes cannot overtake new ones.
	InFlight time.Duration
	// RebootTimeout is how long the guests of a gracefully rebooting node wait for it, if the policy does not freeze
	// them.
	RebootTimeout time.Duration
	// EvacuateAfter is how long a node must have reported a storage as lost before guests leave it. By then, all nodes
	// that share the fault have reported it too (health.Params.Spread), so the others are healthy. Guests also wait
	// that long after another node has regained the storage. 0 disables both waits.
	EvacuateAfter time.Duration
	// StorageTimeout is the time after which starts that fail with FailStorage count against the guest, if the node
	// does not report the storage as lost. A node reports a real loss sooner.
	StorageTimeout time.Duration
	// PermitTimeout is how long a guest waits for the manager's permission before it starts anyway.
	PermitTimeout time.Duration
	// DependencyTimeout is how long a guest waits for its dependencies before it starts without them.
	DependencyTimeout time.Duration
	// StopTries is the number of failed stops after which a guest enters the error state.
	StopTries int
	// MoveBackoff is the delay before the manager retries a failed move. It doubles with each failure, up to
	// MoveBackoffMax.
	MoveBackoff, MoveBackoffMax time.Duration
	// MovesPerNode limits the concurrent moves to or from a node that the manager starts on its own.
	MovesPerNode int
	// A node that was unresponsive FlapCount times within FlapWindow is avoided as a target for Quarantine after the
	// last time.
	FlapCount              int
	FlapWindow, Quarantine time.Duration
	// RemeasureInterval is the interval for checking the balance by measured load, because new measurements trigger no
	// view.
	RemeasureInterval time.Duration
}

// DefaultParams returns the production values.
func DefaultParams() Params {
	return Params{
		Suspect:      lease.DefaultParams().SuspectAfter(),
		Poll:         100 * time.Millisecond,
		Retry:        250 * time.Millisecond,
		NoQuorumPoll: time.Second, // a fallback; the agent normally sends a view much sooner
		LockRetry:    250 * time.Millisecond,
		LockTimeout:  100 * time.Second, // an NFS server keeps a failed node's locks for 90 s
		BackoffFirst: time.Second,
		BackoffMax:   30 * time.Second,
		Stable:       time.Minute,

		RetryMax:    5 * time.Second,
		ShowAfter:   2 * time.Second,  // long enough for a leader election in the store
		MoveTimeout: 10 * time.Second, // the guest may be down meanwhile

		QueryAfter:        2 * time.Second, // queries are harmless
		QueryInterval:     250 * time.Millisecond,
		ConfirmOff:        500 * time.Millisecond,
		QueryBackoffFirst: time.Second,
		QueryBackoffMax:   10 * time.Second,
		FenceDelay:        6 * time.Second,
		TakeoverDelay:     lease.DefaultParams().TakeoverDelay(),
		InFlight:          lease.DefaultParams().InFlight,
		RebootTimeout:     time.Minute, // the delay after which Proxmox VE would recover the guests
		EvacuateAfter:     health.DefaultParams().Spread(),
		// The sum of health.Params.LostAfter, one probe, and 30 s that a previously isolated node needs to confirm a
		// loss.
		StorageTimeout: 45 * time.Second,
		PermitTimeout:  5 * time.Second,
		StopTries:      3,
		// Longer than any guest takes to boot. It breaks dependency cycles.
		DependencyTimeout: 5 * time.Minute,
		MoveBackoff:       2 * time.Second,
		MoveBackoffMax:    30 * time.Second,
		MovesPerNode:      4,
		FlapCount:         3,
		FlapWindow:        10 * time.Minute,
		Quarantine:        10 * time.Minute,
		RemeasureInterval: 10 * time.Second, // the minimum interval between a node's load records
	}
}
