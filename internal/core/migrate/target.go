package migrate

import (
	"fmt"
	"time"
)

// Target is the state machine of the node that receives the guest.
type Target struct {
	// Limit is how long the target waits for the memory, from the start of QEMU, before it asks whether the source is
	// still working on the migration. Each positive response restarts the wait. The limit matters only if the source
	// has disappeared, because any other source reports its abort.
	Limit time.Duration
	// NeedsConfirmation is set if the source's QEMU could resume by itself although the target has all of the memory.
	// The target then commits only after Confirmed. That is the case if the stream uses QEMU's return path; see
	// DESIGN.md.
	NeedsConfirmation bool
	// PostcopyStallLimit is Config.PostcopyStallLimit.
	PostcopyStallLimit time.Duration
	Phase              Phase
	// Reason is why the migration failed, or "" if it has not.
	Reason string

	since       time.Duration
	respondedAt time.Duration // when QEMU last responded in post-copy
	confirmed   bool          // the source has confirmed
	complete    bool          // all of the memory has arrived
	postcopy    bool          // QEMU has switched to post-copy
}

// Step applies an event; see [Source.Step].
func (t Target) Step(now time.Duration, ev Event) (Target, []Action) {
	t = t.latch(ev)
	switch t.Phase {
	case PhaseDone:
		return t, nil
	case PhaseSettle:
		return t.stepReconcile(now, ev)
	case PhasePostcopy:
		return t.stepPostcopy(now, ev)
	case PhaseOwnership:
		return t.stepOwnership(now, ev)
	case PhaseCleanup:
		return t.stepCleanup(now, ev)
	case PhaseCheck, PhaseIntent, PhasePrepare, PhaseDisks, PhaseSetup, PhasePrecopy, PhaseSwitchover:
		// These phases share the event handling below.
	}
	switch e := ev.(type) {
	case Begin:
		return t.enter(PhasePrepare, now, Start{})
	case Done:
		return t.enter(PhasePrecopy, now)
	case Failed:
		return t.fail(now, e.Reason)
	case Exited:
		return t.fail(now, "QEMU on the target exited during the migration")
	case Abort:
		return t.fail(now, e.Reason)
	case Migration:
		return t.migration(now, e)
	case Confirmed:
		return t.maybeCommit(now)
	case Decided:
		if e.Outcome != Pending {
			return t.fail(now, "the source cancelled the migration")
		}
	case Tick:
		return t.tick(now)
	case Alive:
		t.since = now
	}
	return t, nil
}

// askTimeout is how long the source may leave AskSource unanswered. Its agent may be restarting.
const askTimeout = time.Minute

func (t Target) tick(now time.Duration) (Target, []Action) {
	spent := now - t.since
	switch {
	case spent >= t.Limit+askTimeout:
		return t.fail(now, fmt.Sprintf("the memory was not received within %s, and the source is no longer sending it",
			spent))
	case spent >= t.Limit:
		return t, []Action{AskSource{}}
	}
	return t, nil
}

// latch records the events that matter in every phase.
func (t Target) latch(ev Event) Target {
	switch e := ev.(type) {
	case Confirmed:
		t.confirmed = true
	case Migration:
		t.complete = t.complete || e.Status == "completed"
		t.postcopy = t.postcopy || postcopying(e.Status)
	}
	return t
}

// maybeCommit commits as soon as the guest can resume here and cannot resume by itself on the source. A source that has
// switched to post-copy never can.
func (t Target) maybeCommit(now time.Duration) (Target, []Action) {
	if t.postcopy || t.complete && (t.confirmed || !t.NeedsConfirmation) {
		return t.enter(PhaseOwnership, now, Commit{})
	}
	return t, nil
}

func (t Target) stepReconcile(now time.Duration, ev Event) (Target, []Action) {
	e, ok := ev.(Reconciled)
	switch {
	case !ok:
		return t, nil
	case e.Verdict == VerdictPostcopy:
		return t.enter(PhasePostcopy, now)
	}
	return t.finish(e.Verdict == VerdictHere, t.Reason)
}

func (t Target) enter(p Phase, now time.Duration, actions ...Action) (Target, []Action) {
	t.Phase, t.since = p, now
	return t, actions
}

func (t Target) fail(now time.Duration, reason string) (Target, []Action) {
	t.Reason = reason
	return t.enter(PhaseSettle, now, report("aborting the migration: %s", reason), Reconcile{})
}

func (t Target) migration(now time.Duration, m Migration) (Target, []Action) {
	if m.Status != "failed" && m.Status != "cancelled" {
		return t.maybeCommit(now)
	}
	reason := "the target could not load the guest state"
	if m.Reason != "" {
		reason += ": " + m.Reason
	}
	return t.fail(now, reason)
}

// stepOwnership waits for the outcome of the commit and ignores all other events.
func (t Target) stepOwnership(now time.Duration, ev Event) (Target, []Action) {
	e, ok := ev.(Decided)
	switch {
	case !ok || e.Outcome == Pending:
		return t, nil
	case e.Outcome == Mine:
		return t.enter(PhaseCleanup, now, Continue{})
	default:
		return t.fail(now, "the source reclaimed the guest")
	}
}

// stepCleanup handles the result of resuming a guest that this node owns, or of terminating it if its memory is lost.
func (t Target) stepCleanup(now time.Duration, ev Event) (Target, []Action) {
	lost := t.Reason != ""
	switch e := ev.(type) {
	case Done:
		if lost {
			return t.finish(true, t.Reason)
		}
		if t.postcopy && !t.complete {
			return t.enter(PhasePostcopy, now, Announce{})
		}
		u, actions := t.finish(true, "")
		return u, append([]Action{Announce{}}, actions...)
	case Failed:
		if lost {
			return t.finish(true, t.Reason+"; its process could not be stopped: "+e.Reason)
		}
		t.Reason = e.Reason
		return t.enter(PhaseSettle, now, report("the guest now belongs to this node but could not be resumed: %s",
			e.Reason), Reconcile{})
	}
	return t, nil
}

func (t Target) finish(ok bool, reason string) (Target, []Action) {
	t.Phase = PhaseDone
	return t, []Action{Finish{OK: ok, Reason: reason}}
}
