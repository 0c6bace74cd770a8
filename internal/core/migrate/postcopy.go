package migrate

import (
	"fmt"
	"strings"
	"time"
)

// postcopying reports whether a migration status is one that follows the switch to post-copy. From such a status, QEMU
// never resumes a source.
func postcopying(status string) bool { return strings.HasPrefix(status, "postcopy-") }

// switchToPostcopy starts the switch. The guest is paused until it resumes on the target.
func (s Source) switchToPostcopy(now time.Duration, p Period) (Source, []Action) {
	s.postcopy = true
	return s.enter(PhaseSwitchover, now, report(
		"%s; switching to post-copy: it resumes on the target and fetches the remaining memory from this node", p),
		SwitchToPostcopy{})
}

// Resume returns the state of a source that is sending pages in post-copy, for a restarted agent.
func (s Source) Resume(now time.Duration) Source {
	s.Phase, s.since, s.postcopy = PhasePostcopy, now, true
	return s
}

// Resume returns the state of a target that is fetching pages in post-copy, for a restarted agent.
func (t Target) Resume(now time.Duration) Target {
	t.Phase, t.since = PhasePostcopy, now
	return t
}

// stepPostcopy handles PhasePostcopy. The target owns the guest irrevocably, and the source's QEMU must live until it
// has sent all pages.
func (s Source) stepPostcopy(now time.Duration, ev Event) (Source, []Action) {
	switch e := ev.(type) {
	case Migration:
		return s.postcopyStatus(now, e)
	case Progress:
		return s.record(now, e)
	case Exited:
		return s.abandon()
	case Failed: // the other node was lost
		s.Reason = e.Reason
		return s.enter(PhaseCleanup, now, Remove{})
	case Cancel:
		return s, []Action{report("too late to cancel: the guest is running on the target")}
	}
	return s, nil
}

// abandon fails the migration because the source's QEMU has exited with memory that the target still needs.
func (s Source) abandon() (Source, []Action) {
	reason := "QEMU on the source exited before it had sent all guest memory"
	s, actions := s.finish(false, reason+restartSuffix)
	return s, append([]Action{AbortTarget{Reason: reason}}, actions...)
}

// restartSuffix ends the error message for a guest that has lost part of its memory.
const restartSuffix = "; the guest is restarted on the target"

func (s Source) postcopyStatus(now time.Duration, m Migration) (Source, []Action) {
	switch m.Status {
	case "completed":
		s.Journal = s.Journal.End(now, PhasePostcopy)
		return s.enter(PhaseCleanup, now, Remove{})
	case "postcopy-paused", "failed": // the tunnel survives a network failure, but not the loss of either side
		s.Reason = "the connection to the target was lost before it had received all guest memory"
		return s.enter(PhaseCleanup, now, AbortTarget{Reason: s.Reason}, Remove{})
	}
	return s, nil
}

// stepPostcopy handles PhasePostcopy. The guest runs here, and part of its memory is still on the source.
func (t Target) stepPostcopy(now time.Duration, ev Event) (Target, []Action) {
	switch e := ev.(type) {
	case Migration:
		return t.postcopyStatus(now, e)
	case Tick:
		if now-max(t.since, t.respondedAt) >= t.PostcopyStallLimit {
			return t.memoryLost(now, fmt.Sprintf("QEMU has not responded for %s", t.PostcopyStallLimit))
		}
	case Frozen:
		t.respondedAt = now
	case Abort:
		return t.memoryLost(now, e.Reason)
	case Failed:
		return t.memoryLost(now, e.Reason)
	case Exited:
		return t.finish(true, "QEMU exited while the guest was fetching its memory")
	}
	return t, nil
}

func (t Target) postcopyStatus(now time.Duration, m Migration) (Target, []Action) {
	t.respondedAt = now
	switch m.Status {
	case "completed":
		return t.finish(true, "all guest memory has been received")
	case "postcopy-paused", "failed":
		return t.memoryLost(now, "the connection to the source was lost")
	}
	return t, nil
}

// memoryLost terminates a guest whose remaining memory will never arrive. This node owns the guest, so it can restart
// it.
func (t Target) memoryLost(now time.Duration, reason string) (Target, []Action) {
	t.Reason = "the remaining guest memory is lost: " + reason
	return t.enter(PhaseCleanup, now, report("%s; the guest must be restarted", t.Reason), Remove{})
}
