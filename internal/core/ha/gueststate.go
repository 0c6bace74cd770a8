package ha

import (
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// guestState is what the worker remembers about a guest.
type guestState struct {
	state     pveconf.HAState // the requested state; a change resets the counters and delays
	attempts  int             // starts since the guest last ran stably
	failures  int             // exits and failed actions since then
	notBefore time.Duration   // earliest time of the next action
	// that delay is due to a storage, and does not apply to reassigning the guest to another node
	storageBackoff  bool
	storageFailures int           // consecutive starts that failed because of a storage
	storageFailedAt time.Duration // time of the first of them
	running         bool          // the guest was started or seen running
	since           time.Duration // when running was set
	hasProcess      bool          // its process existed at the last step
	hasExited       bool          // it had a process here, which has exited
	exitedAt        time.Duration // time of that exit
	locked          bool          // the last start failed because of a lock
	lockedAt        time.Duration // when the lock was first seen
	uncounted       bool          // the latest failures did not count against the guest
	uncountedSince  time.Duration // time of the first of them
	stale           bool          // an action has completed, and the view does not reflect it yet
	message         string        // the last event, for the status
	err             bool          // message is an error
	unreported      int           // failed starts that are not in the status yet
	reporting       int           // how many of them the pending status write includes
	stops           int           // consecutive failed stops
	streak          failureStreak // the latest failures of one action
	postponed       bool          // message describes a failure that does not count against the guest
	// moveError is why the move requested by the status of revision moveRevision has failed, or "".
	moveError        string
	moveRevision     int64
	refused          bool          // the target declined it
	permitWait       bool          // it is waiting for the manager
	permitWaitAt     time.Duration // start of that wait
	dependencyWait   bool          // it is waiting for its dependencies
	dependencyWaitAt time.Duration // start of that wait
}

// withinLockTimeout records when a lock was first seen, and reports whether LockTimeout has yet to pass. Until then,
// the holder may be a QEMU that a fenced node's guard (its self-fencing daemon) is about to kill.
func (t *guestState) withinLockTimeout(now time.Duration, p Params) bool {
	if !t.locked {
		t.locked, t.lockedAt = true, now
	}
	return now-t.lockedAt < p.LockTimeout
}

// maxUncountedDelay bounds how late the worker notices that an obstacle to a start is gone.
const maxUncountedDelay = 5 * time.Second

// uncountedDelay returns the delay after a failure that does not count: a twentieth of the time for which such failures
// have lasted, but no less than least. This adds little to the outage, and avoids retrying a lasting fault four times a
// second.
func (t *guestState) uncountedDelay(now, least time.Duration) time.Duration {
	if !t.uncounted {
		t.uncounted, t.uncountedSince = true, now
	}
	return max(least, min((now-t.uncountedSince)/20, maxUncountedDelay))
}

// fail counts a failure and sets the delay after it: none after the first, then doubling.
func (t *guestState) fail(now time.Duration, p Params) {
	var wait time.Duration
	if t.failures > 0 {
		wait = backoff(p.BackoffFirst, p.BackoffMax, t.failures)
	}
	t.notBefore = now + wait
	t.failures++
}

// count records a failure that affects the status.
func (t *guestState) count(a Action) {
	switch a.(type) {
	case Start:
		t.unreported++
	case Stop:
		t.stops++
	}
}

// postpone records a failure that does not count.
func (t *guestState) postpone(note string, until time.Duration) {
	t.message, t.err, t.postponed, t.notBefore = note, false, true, until
}

// abandonsMove reports whether a failure ends the planned move that the action is a step of, and returns the revision
// of the status that requested the move. A failed guest shutdown does not end it, but is retried.
func (t *guestState) abandonsMove(ev ActionFailed, p Params) (statusRevision int64, abandon bool) {
	abandon = ev.Kind == FailRefused || t.streak.lasted() >= p.MoveTimeout
	switch a := ev.Action.(type) {
	case Migrate:
		return a.StatusRevision, abandon || ev.Kind == FailOther || ev.Kind == FailStorage
	case Handover:
		return a.StatusRevision, abandon || ev.Kind == FailOther || ev.Kind == FailStorage
	case Stop:
		return a.StatusRevision, abandon && a.Target != "" && ev.Kind != FailOther
	}
	return 0, false
}

// exited records that the guest's process has exited. If it had run stably, the counters are reset.
func (t *guestState) exited(now time.Duration, p Params, kind string) {
	if now-t.since >= p.Stable {
		t.attempts, t.failures = 0, 0
	}
	t.running = false
	t.message, t.err = "the QEMU process exited; restarting the guest", false
	if kind == KindContainer {
		t.message = "the container exited; restarting it"
	}
	t.fail(now, p)
}

// actionGuest returns the guest that a worker action operates on. Status writes do not count.
func actionGuest(a Action) (model.VMID, bool) {
	switch a := a.(type) {
	case Start:
		return a.VMID, true
	case Stop:
		return a.VMID, true
	case RegisterGuest:
		return a.VMID, true
	case ReleaseGuest:
		return a.VMID, true
	case Discard:
		return a.VMID, true
	case Migrate:
		return a.VMID, true
	case Handover:
		return a.VMID, true
	case Reset:
		return a.VMID, true
	}
	return 0, false
}

// verb names an action in a sentence about its failure.
func verb(a Action) string {
	switch a.(type) {
	case Start:
		return "start"
	case Stop:
		return "stop"
	case RegisterGuest:
		return "registration with the guard"
	case ReleaseGuest:
		return "release from the guard"
	case Migrate:
		return "migration"
	case Handover:
		return "handover"
	case Reset:
		return "reset"
	case Discard:
		return "cleanup of the leftover process"
	default:
		return a.Key()
	}
}
