package migrate

import (
	"fmt"
	"time"
)

// Target is the state of the side that gets the guest.
type Target struct {
	// Limit is how long it waits for the memory, from the start of QEMU on, before it asks the source whether that is still at work. Then it waits as long
	// again. This is for a source that nobody hears of any more; any other says when it gives up.
	Limit time.Duration
	// Word: QEMU's source could go on by itself although everything is here, so the guest is taken only after the source's word
	// that it cannot. DESIGN.md says when that is so.
	Word bool
	// LostLimit is Config.LostLimit.
	LostLimit time.Duration
	Phase     Phase
	// Reason is why the migration does not go on; empty while it does.
	Reason string

	since time.Duration
	heard time.Duration // when QEMU last answered, in post-copy
	sure  bool          // the word was given
	whole bool          // all of the memory is here
	split bool          // the guest can go on without all of its memory
}

// Step is the target's machine; see Source.Step.
func (t Target) Step(now time.Duration, ev Event) (Target, []Action) {
	t = t.hear(ev)
	switch t.Phase {
	case PhaseDone:
		return t, nil
	case PhaseSettle:
		return t.settling(now, ev)
	case PhasePostcopy:
		return t.fetching(now, ev)
	case PhaseOwnership:
		return t.owning(now, ev)
	case PhaseCleanup:
		return t.starting(now, ev)
	case PhaseCheck, PhaseIntent, PhasePrepare, PhaseDisks, PhaseSetup, PhasePrecopy, PhaseSwitchover:
		// under way: the event decides
	}
	switch e := ev.(type) {
	case Begin:
		return t.enter(PhasePrepare, now, Start{})
	case Done:
		return t.enter(PhasePrecopy, now)
	case Failed:
		return t.fail(now, e.Reason)
	case Gone:
		return t.fail(now, "QEMU on the target exited during the migration")
	case Abort:
		return t.fail(now, e.Reason)
	case Migration:
		return t.migration(now, e)
	case Confirmed:
		return t.arrived(now)
	case Decided:
		if e.Fate != Pending {
			return t.fail(now, "the source cancelled the migration")
		}
	case Tick:
		return t.waiting(now)
	case Alive:
		t.since = now
	}
	return t, nil
}

// askPatience is how long a source that is asked may say nothing: its agent may just be starting.
const askPatience = time.Minute

func (t Target) waiting(now time.Duration) (Target, []Action) {
	spent := now - t.since
	switch {
	case spent >= t.Limit+askPatience:
		return t.fail(now, fmt.Sprintf("the memory was not received within %s, and the source is no longer sending it",
			spent))
	case spent >= t.Limit:
		return t, []Action{Ask{}}
	}
	return t, nil
}

// hear keeps what is true in any phase.
func (t Target) hear(ev Event) Target {
	switch e := ev.(type) {
	case Confirmed:
		t.sure = true
	case Migration:
		t.whole = t.whole || e.Status == "completed"
		t.split = t.split || postcopying(e.Status)
	}
	return t
}

// arrived takes the guest as soon as it can go on here and cannot go on at the source. A source that has switched to
// post-copy never can.
func (t Target) arrived(now time.Duration) (Target, []Action) {
	if t.split || t.whole && (t.sure || !t.Word) {
		return t.enter(PhaseOwnership, now, Commit{})
	}
	return t, nil
}

func (t Target) settling(now time.Duration, ev Event) (Target, []Action) {
	e, ok := ev.(Settled)
	switch {
	case !ok:
		return t, nil
	case e.Verdict == VerdictSplit:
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
	return t.enter(PhaseSettle, now, report("aborting the migration: %s", reason), Settle{})
}

func (t Target) migration(now time.Duration, m Migration) (Target, []Action) {
	if m.Status != "failed" && m.Status != "cancelled" {
		return t.arrived(now)
	}
	reason := "the target could not load the guest state"
	if m.Reason != "" {
		reason += ": " + m.Reason
	}
	return t.fail(now, reason)
}

// owning waits for the store alone: whatever else happens now, its answer decides.
func (t Target) owning(now time.Duration, ev Event) (Target, []Action) {
	e, ok := ev.(Decided)
	switch {
	case !ok || e.Fate == Pending:
		return t, nil
	case e.Fate == Mine:
		return t.enter(PhaseCleanup, now, Continue{})
	default:
		return t.fail(now, "the source reclaimed the guest")
	}
}

// starting: the guest is this node's own, what is left is to let it run, or, when its memory is lost, to end it.
func (t Target) starting(now time.Duration, ev Event) (Target, []Action) {
	lost := t.Reason != ""
	switch e := ev.(type) {
	case Done:
		if lost {
			return t.finish(true, t.Reason)
		}
		if t.split && !t.whole {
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
			e.Reason), Settle{})
	}
	return t, nil
}

func (t Target) finish(ok bool, reason string) (Target, []Action) {
	t.Phase = PhaseDone
	return t, []Action{Finish{OK: ok, Reason: reason}}
}
