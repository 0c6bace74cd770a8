package ha

import (
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// tries is what the worker remembers of a guest.
type tries struct {
	state     pveconf.HAState // asked for; a change makes everything below anew
	attempts  int             // starts since the guest last ran stably
	failures  int             // ends and failed actions since then
	notBefore time.Duration   // of the next action
	away      bool            // that wait is for a storage: the guest may leave meanwhile
	aways     int             // starts in a row that failed for want of one,
	awaySince time.Duration   // the first then
	running   bool            // it was seen, or started,
	since     time.Duration   // then
	here      bool            // its QEMU was here at the last look
	ran       bool            // it was, and has ended
	endedAt   time.Duration   // then
	locked    bool            // its image was locked at the last start, and has been
	lockedAt  time.Duration   // since then
	vain      bool            // the last action failed and did not count, and so did those before it
	vainSince time.Duration   // since then
	stale     bool            // something was done that the view does not show
	note      string          // what happened last, for the status
	err       bool            // note is an error
	owed      int             // failed starts that the record does not have yet
	paid      int             // how many of them the record that is being written has
	stops     int             // stops that failed in a row
	streak    streak          // the latest failures of one action
	postponed bool            // note is about a failure that does not count
	// moveFailed says why the move that the record of revision moveOf wants has failed, "" if it has not.
	moveFailed string
	moveOf     int64
	refused    bool          // the target declined it
	asked      bool          // it waits for the manager's word to start,
	askedAt    time.Duration // since then
	waits      bool          // it waits for others to run,
	waitsAt    time.Duration // since then
}

// patient notes since when the image is locked and reports whether whoever holds it may still be the QEMU that a
// guard is about to kill.
func (t *tries) patient(now time.Duration, p Params) bool {
	if !t.locked {
		t.locked, t.lockedAt = true, now
	}
	return now-t.lockedAt < p.LockPatience
}

// longestLinger is how late a guest may notice that what kept it from starting is over.
const longestLinger = 5 * time.Second

// linger is the wait after an action that failed and does not count: least, and from then on a twentieth of the time for which they have failed, so
// that nobody waits much longer than he must, and what lasts is not asked for four times a second.
func (t *tries) linger(now, least time.Duration) time.Duration {
	if !t.vain {
		t.vain, t.vainSince = true, now
	}
	return max(least, min((now-t.vainSince)/20, longestLinger))
}

// fail counts one more failure and sets the wait after it: none after the first, then doubling.
func (t *tries) fail(now time.Duration, p Params) {
	var wait time.Duration
	if t.failures > 0 {
		wait = backoff(p.BackoffFirst, p.BackoffMax, t.failures)
	}
	t.notBefore = now + wait
	t.failures++
}

// count notes a failure that the record must know.
func (t *tries) count(a Action) {
	switch a.(type) {
	case Start:
		t.owed++
	case Stop:
		t.stops++
	}
}

// postpone notes a failure that does not count.
func (t *tries) postpone(note string, until time.Duration) {
	t.note, t.err, t.postponed, t.notBefore = note, false, true, until
}

// givesUp reports whether a failure ends the planned move that the action is a step of, and which status asked for
// the move. A shutdown that fails is repeated.
func (t *tries) givesUp(ev ActionFailed, p Params) (statusRevision int64, ends bool) {
	ends = ev.Kind == FailRefused || t.streak.lasted() >= p.MoveTimeout
	switch a := ev.Action.(type) {
	case Migrate:
		return a.StatusRevision, ends || ev.Kind == FailOther || ev.Kind == FailAway
	case Handover:
		return a.StatusRevision, ends || ev.Kind == FailOther || ev.Kind == FailAway
	case Stop:
		return a.StatusRevision, ends && a.Target != "" && ev.Kind != FailOther
	}
	return 0, false
}

// ended notes that the guest's QEMU is gone. One that ran stably starts with a clean sheet.
func (t *tries) ended(now time.Duration, p Params, kind string) {
	if now-t.since >= p.Stable {
		t.attempts, t.failures = 0, 0
	}
	t.running = false
	t.note, t.err = "the QEMU process exited; restarting the guest", false
	if kind == KindContainer {
		t.note = "the container exited; restarting it"
	}
	t.fail(now, p)
}

// subject is the guest of an action that has the guest's key.
func subject(a Action) (model.VMID, bool) {
	switch a := a.(type) {
	case Start:
		return a.VMID, true
	case Stop:
		return a.VMID, true
	case Acknowledge:
		return a.VMID, true
	case Unacknowledge:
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
	case Acknowledge:
		return "registration with the guard"
	case Unacknowledge:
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
