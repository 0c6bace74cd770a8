package migrate

import (
	"fmt"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// Source is the state machine of the node that the guest leaves.
type Source struct {
	Config Config
	Phase  Phase
	// Downtime is the current downtime limit, and Throttle the current vCPU throttling in percent.
	Downtime time.Duration
	Throttle int
	Journal  Journal
	// Reason is why the migration failed, or "" if it has not.
	Reason string

	since       time.Duration // when the phase began
	sent        int64         // bytes of memory sent; sentAt is when that last grew
	sentAt      time.Duration
	nextConfirm time.Duration // the earliest time for the next Confirm

	began        time.Duration // when the preparation began
	firstPass    time.Duration // how long the first pass over the memory took
	meter        meter
	minLeft      int64         // the minimum of remaining memory at the end of a period
	minLeftAt    time.Duration // when that minimum was reached
	throttleStep int           // how many throttling steps were taken
	misses       int           // periods since the last step that did not converge; see converge
	logged       int           // the newest round that has a line in the log

	diskBytes      int64         // bytes of disk data copied
	diskProgressAt time.Duration // when the mirrors last made progress or had nothing left to copy
	respondedAt    time.Duration // when QEMU last responded
	completing     bool          // CompleteMirrors was issued, so the target may have all of the memory from now on

	postcopy bool // the switch to post-copy was requested
	copied   bool // QEMU reports that it has sent all of the memory
	exited   bool // the source's QEMU has exited
}

// Step applies an event, and returns the next state and the actions to execute, in order. now is the time on a
// monotonic clock. After Finish, all events are ignored.
func (s Source) Step(now time.Duration, ev Event) (Source, []Action) {
	switch s.Phase {
	case PhaseDone:
		return s, nil
	case PhaseSettle:
		return s.stepReconcile(now, ev)
	case PhaseCleanup:
		return s.stepCleanup(ev)
	case PhasePostcopy:
		return s.stepPostcopy(now, ev)
	case PhaseCheck, PhaseIntent, PhasePrepare, PhaseDisks, PhaseSetup, PhasePrecopy, PhaseSwitchover, PhaseOwnership:
		// These phases share the event handling below.
	}
	switch e := ev.(type) {
	case Begin:
		return s.enter(PhaseCheck, now, Check{})
	case Cancel:
		return s.cancel(now)
	case Failed:
		if s.Phase == PhaseIntent && !e.Uncertain {
			return s.finish(false, e.Reason)
		}
		return s.fail(now, e.Reason)
	case NoQuorum:
		if s.Phase != PhasePrecopy && s.Phase != PhaseDisks {
			return s, nil
		}
		return s.fail(now, "the cluster lost quorum, so the guest cannot be transferred to another node")
	case Exited:
		return s.qemuExited(now)
	case Done:
		return s.done(now)
	case Progress:
		return s.progress(now, e)
	case Stopped:
		return s.stopped(now)
	case Mirrored:
		return s.mirrored(now, e)
	case Migration:
		return s.migration(now, e)
	case Decided:
		return s.decided(now, e.Outcome)
	case Tick:
		return s.tick(now)
	}
	return s, nil
}

func (s Source) enter(p Phase, now time.Duration, actions ...Action) (Source, []Action) {
	s.Phase, s.since = p, now
	return s, actions
}

// done advances to the next phase after an action has succeeded.
func (s Source) done(now time.Duration) (Source, []Action) {
	s.respondedAt, s.diskProgressAt = now, now
	switch s.Phase {
	case PhaseCheck:
		return s.enter(PhaseIntent, now, WriteIntent{})
	case PhaseIntent:
		s.began = now
		return s.enter(PhasePrepare, now, Prepare{})
	case PhasePrepare:
		return s.prepared(now)
	case PhaseSetup:
		s.sentAt = now
		return s.enter(PhasePrecopy, now)
	case PhaseDisks, PhasePrecopy, PhaseSwitchover, PhaseOwnership, PhasePostcopy, PhaseCleanup, PhaseSettle, PhaseDone:
		// Other events end these phases.
	}
	return s, nil
}

// fail aborts the migration. The check phase has written nothing, so it finishes at once. In later phases the migration
// record may exist, which Resolve handles.
func (s Source) fail(now time.Duration, reason string) (Source, []Action) {
	s.Reason = reason
	if s.Phase == PhaseCheck || s.Phase == "" {
		return s.finish(false, reason)
	}
	actions := []Action{report("aborting the migration: %s", reason), Reconcile{}}
	if s.Phase == PhasePrecopy {
		// Without quorum the migration record cannot be deleted yet. Slow the copy down, so that the guest keeps
		// running here until it can be.
		actions = append([]Action{SlowCopy{}}, actions...)
	}
	return s.enter(PhaseSettle, now, actions...)
}

func (s Source) cancel(now time.Duration) (Source, []Action) {
	switch {
	case s.postcopy: // the guest can resume only on the target, so an abort would lose its memory
		return s, []Action{report("too late to cancel: the guest is resuming on the target")}
	case s.Phase == PhaseOwnership:
		return s, []Action{report("too late to cancel: the memory has been transferred, and the " +
			"configuration store decides which node resumes the guest")}
	}
	return s.fail(now, "cancelled by the user")
}

func (s Source) qemuExited(now time.Duration) (Source, []Action) {
	s.exited = true
	if s.Phase == PhaseOwnership {
		return s, []Action{report("QEMU on this node exited after the memory was sent; the target continues")}
	}
	return s.fail(now, "QEMU on this node exited during the migration")
}

func (s Source) progress(now time.Duration, p Progress) (Source, []Action) {
	s.respondedAt = now
	s, actions := s.record(now, p)
	if s.Phase != PhasePrecopy {
		return s, actions
	}
	if s.meter.last.Round <= 1 {
		s.firstPass = now - s.since
	}
	var period Period
	var ended bool
	if s.meter, period, ended = s.meter.record(now, p); !ended {
		return s, actions
	}
	s, more := s.converge(now, period)
	return s, append(actions, more...)
}

// loggedRounds is how many rounds are logged individually. After that, every tenth is.
const loggedRounds = 20

// record adds a sample of the counters to the journal, and logs the round that it ends.
func (s Source) record(now time.Duration, p Progress) (Source, []Action) {
	if p.Sent != s.sent {
		s.sent, s.sentAt = p.Sent, now
	}
	var ended *model.MigrationRound
	s.Journal, ended = s.Journal.Record(now, s.Phase, p)
	if ended == nil || ended.Round > loggedRounds && ended.Round%10 != 0 {
		return s, nil
	}
	s.logged = max(ended.Round, ended.LastRound)
	return s, []Action{report("%s", roundLine(*ended))}
}

func roundLine(r model.MigrationRound) string {
	return fmt.Sprintf("round %s: %d pages, %.1f MiB in %d ms; dirty rate %.1f MiB/s",
		r.Number(), r.Pages, mib(r.Bytes), r.MS, mib(r.DirtyBytesPerSec))
}

// FinalRounds returns the log lines for the rounds that ended with the copy and have not been reported.
func (s Source) FinalRounds() (lines []string) {
	for i, r := range s.Journal.Rounds {
		switch {
		case r.Round > loggedRounds && i < len(s.Journal.Rounds)-1: // see loggedRounds
		case r.Round > s.logged:
			lines = append(lines, roundLine(r))
		case r.LastRound > s.logged:
			lines = append(lines, fmt.Sprintf("round %d: included in the figures above", r.LastRound))
		}
	}
	return lines
}

// WithFinalProgress records the final counters, which are missing if the store reported the commit before QEMU reported
// completion.
func (s Source) WithFinalProgress(now time.Duration, p Progress) Source {
	if !s.copied { // otherwise the journal already has them
		s.Journal, _ = s.Journal.Record(now, PhasePrecopy, p)
	}
	s.Journal = s.Journal.End(now, PhaseSwitchover)
	return s
}

func mib(bytes int64) float64 { return float64(bytes) / (1 << 20) }

func (s Source) stopped(now time.Duration) (Source, []Action) {
	if s.Phase != PhasePrecopy {
		return s, nil
	}
	return s.enter(PhaseSwitchover, now)
}

func (s Source) migration(now time.Duration, m Migration) (Source, []Action) {
	if s.Phase == PhaseOwnership && m.Status == "completed" {
		s.copied = true
	}
	if s.Phase != PhasePrecopy && s.Phase != PhaseSwitchover && s.Phase != PhaseSetup {
		return s, nil
	}
	switch {
	case m.Status == "completed":
		s.copied, s.Journal = true, s.Journal.End(now, PhaseSwitchover)
		s, actions := s.enter(PhaseOwnership, now)
		return s.confirm(now, actions)
	case m.Status == "pre-switchover":
		return s.preSwitchover(now)
	case postcopying(m.Status) && s.postcopy:
		return s.enter(PhaseOwnership, now)
	case m.Status == "failed" || m.Status == "cancelled":
		reason := "the memory transfer was interrupted"
		if m.Reason != "" {
			reason += ": " + m.Reason
		}
		return s.fail(now, reason)
	}
	return s, nil
}

// confirmInterval is the time between confirmations to a target that has not committed, since one can be lost.
const confirmInterval = time.Second

// confirm tells the target that this QEMU cannot resume by itself. The target needs that if the stream has a return
// path, as it does with post-copy enabled. confirm does so even if the switch to post-copy was requested, because the
// copy can complete before the switch.
func (s Source) confirm(now time.Duration, actions []Action) (Source, []Action) {
	if !s.Config.Stream.Postcopy || !s.copied || now < s.nextConfirm {
		return s, actions
	}
	s.nextConfirm = now + confirmInterval
	return s, append(actions, Confirm{})
}

func (s Source) decided(now time.Duration, f Outcome) (Source, []Action) {
	switch {
	case f == Theirs && s.postcopy && !s.copied && s.exited:
		return s.abandon()
	case f == Theirs && s.postcopy && !s.copied:
		return s.enter(PhasePostcopy, now, report(
			"the guest is running on the target and fetching its remaining memory from this node"))
	case f == Theirs:
		return s.enter(PhaseCleanup, now, Remove{})
	case f == Mine && s.Phase != PhaseIntent:
		return s.fail(now, "the migration was cancelled on another node")
	}
	return s, nil
}

// switchoverShare lets a switchover take up to 1/switchoverShare of the migration's duration so far.
const switchoverShare = 5

// Limits returns how long the guest may be paused for the current switchover, and then for the commit. A longer copy
// justifies a longer wait for a stalled storage or network, up to Config.StallLimit.
func (s Source) Limits() (switchover, ownership time.Duration) {
	if s.postcopy {
		return s.Config.PostcopySwitchLimit, s.Config.PostcopySwitchLimit
	}
	scaled := min((s.since-s.began)/switchoverShare, s.Config.StallLimit).Truncate(time.Second)
	return max(s.Config.SwitchoverLimit, scaled), s.Config.OwnershipLimit
}

func (s Source) tick(now time.Duration) (Source, []Action) {
	spent := now - s.since
	switchover, ownership := s.Limits()
	switch {
	case s.qemuUnresponsive(now):
		return s.fail(now, fmt.Sprintf(
			"QEMU on this node has not responded for %s and may be waiting for disk writes on the target; "+
				"check the network to the target and its storage", s.Config.StallLimit))
	case s.disksStalled(now):
		return s.fail(now, fmt.Sprintf(
			"the disk copy made no progress for %s; check the network to the target and its storage",
			s.Config.StallLimit))
	case s.Phase == PhasePrecopy && now-s.sentAt >= s.Config.StallLimit:
		return s.fail(now, fmt.Sprintf("the transfer made no progress for %s; check the network to the target",
			s.Config.StallLimit))
	case s.Phase == PhaseSwitchover && spent >= switchover:
		return s.fail(now, fmt.Sprintf(
			"the final memory transfer did not complete within %s; check the network to the target", switchover))
	case s.Phase == PhaseOwnership && spent >= ownership:
		return s.fail(now, fmt.Sprintf("the target did not take over the guest within %s", ownership))
	case s.Phase == PhaseOwnership:
		return s.confirm(now, nil)
	}
	return s, nil
}

func (s Source) stepReconcile(now time.Duration, ev Event) (Source, []Action) {
	e, ok := ev.(Reconciled)
	if !ok {
		return s, nil
	}
	s.copied = s.copied || e.Copied
	switch {
	case e.Verdict == VerdictMoved && s.postcopy && !s.copied:
		return s.abandon()
	case e.Verdict == VerdictPostcopy:
		return s.enter(PhasePostcopy, now, report("the guest is running on the target despite the error (%s)",
			s.Reason))
	case e.Verdict == VerdictMoved:
		return s.finish(true, "the guest is running on the target ("+s.Reason+")")
	case e.Verdict == VerdictHere:
		return s.finish(false, s.Reason+"; the guest stays on this node")
	default:
		return s.finish(false, s.Reason+"; the guest is no longer running")
	}
}

func (s Source) stepCleanup(ev Event) (Source, []Action) {
	cleanupNote := ""
	switch e := ev.(type) {
	case Done:
	case Failed:
		cleanupNote = ", but its old process could not be cleaned up: " + e.Reason
	default:
		return s, nil
	}
	if s.Reason != "" {
		return s.finish(false, s.Reason+restartSuffix+cleanupNote)
	}
	return s.finish(true, "the guest is running on the target"+cleanupNote)
}

func (s Source) finish(ok bool, reason string) (Source, []Action) {
	s.Phase = PhaseDone
	return s, []Action{Finish{OK: ok, Reason: reason}}
}
