package migrate

import (
	"fmt"
	"strings"
	"time"
)

// postcopying reports whether a status of QEMU's is one of a migration that has switched to post-copy. QEMU never lets a source go on from there.
func postcopying(status string) bool { return strings.HasPrefix(status, "postcopy-") }

// leap switches to post-copy: the guest stands still from now on, and goes on at the target.
func (s Source) leap(now time.Duration, p Pace) (Source, []Action) {
	s.split = true
	return s.enter(PhaseSwitchover, now, report(
		"%s; switching to post-copy: it resumes on the target and fetches the remaining memory from this node", p),
		Split{})
}

// Resume is the state of a source whose guest runs on the target and fetches its memory from here, for an agent that finds it so.
func (s Source) Resume(now time.Duration) Source {
	s.Phase, s.since, s.split = PhasePostcopy, now, true
	return s
}

// Resume is the state of a target whose guest runs here and fetches its memory from the source, for an agent that finds it so.
func (t Target) Resume(now time.Duration) Target {
	t.Phase, t.since = PhasePostcopy, now
	return t
}

// serving: the guest is the target's, and QEMU here must live until it has sent everything. Nothing can bring the guest back.
func (s Source) serving(now time.Duration, ev Event) (Source, []Action) {
	switch e := ev.(type) {
	case Migration:
		return s.served(now, e)
	case Progress:
		return s.note(now, e)
	case Gone:
		return s.forsake()
	case Failed: // the other node was lost
		s.Reason = e.Reason
		return s.enter(PhaseCleanup, now, Remove{})
	case Cancel:
		return s, []Action{report("too late to cancel: the guest is running on the target")}
	}
	return s, nil
}

// forsake: the rest of the memory is lost with the process here.
func (s Source) forsake() (Source, []Action) {
	reason := "QEMU on the source exited before it had sent all guest memory"
	s, actions := s.finish(false, reason+anew)
	return s, append([]Action{Forsake{Reason: reason}}, actions...)
}

// anew is what becomes of a guest that has lost a part of its memory.
const anew = "; the guest is restarted on the target"

func (s Source) served(now time.Duration, m Migration) (Source, []Action) {
	switch m.Status {
	case "completed":
		s.Journal = s.Journal.End(now, PhasePostcopy)
		return s.enter(PhaseCleanup, now, Remove{})
	case "postcopy-paused", "failed": // the stream outlives a network that breaks, but not the loss of an end
		s.Reason = "the connection to the target was lost before it had received all guest memory"
		return s.enter(PhaseCleanup, now, Forsake{Reason: s.Reason}, Remove{})
	}
	return s, nil
}

// fetching: the guest runs here, and some of its memory is still on the source.
func (t Target) fetching(now time.Duration, ev Event) (Target, []Action) {
	switch e := ev.(type) {
	case Migration:
		return t.fetched(now, e)
	case Tick:
		if now-max(t.since, t.heard) >= t.LostLimit {
			return t.lose(now, fmt.Sprintf("QEMU has not responded for %s", t.LostLimit))
		}
	case Frozen:
		t.heard = now
	case Abort:
		return t.lose(now, e.Reason)
	case Failed:
		return t.lose(now, e.Reason)
	case Gone:
		return t.finish(true, "QEMU exited while the guest was fetching its memory")
	}
	return t, nil
}

func (t Target) fetched(now time.Duration, m Migration) (Target, []Action) {
	t.heard = now
	switch m.Status {
	case "completed":
		return t.finish(true, "all guest memory has been received")
	case "postcopy-paused", "failed":
		return t.lose(now, "the connection to the source was lost")
	}
	return t, nil
}

// lose ends a guest that will never have its memory back. It is this node's own, so it can be started anew here.
func (t Target) lose(now time.Duration, reason string) (Target, []Action) {
	t.Reason = "the remaining guest memory is lost: " + reason
	return t.enter(PhaseCleanup, now, report("%s; the guest must be restarted", t.Reason), Remove{})
}
