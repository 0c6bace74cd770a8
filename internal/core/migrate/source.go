package migrate

import (
	"fmt"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// Source is the state of the side that has the guest.
type Source struct {
	Config Config
	Phase  Phase
	// Downtime is the limit now in force, Throttle by how many percent the guest's processors are slowed down.
	Downtime time.Duration
	Throttle int
	// Journal is how the memory was copied.
	Journal Journal
	// Reason is why the migration does not go on; empty while it does.
	Reason string

	since time.Duration // when the phase began
	sent  int64         // bytes copied, and when that number last grew
	grew  time.Duration
	retry time.Duration // when something is done again at the earliest

	began  time.Duration // when the preparation began
	first  time.Duration // how long the first pass over the memory took
	meter  meter
	least  int64         // the smallest rest at the end of a period,
	gained time.Duration // which was then
	step   int           // how many of throttles were taken
	misses int           // periods since then that did not converge; see converge
	logged int           // the newest round that has a line in the log

	mirror int64         // bytes of disks copied
	flowed time.Duration // when something of them came over last, or nothing was left
	heard  time.Duration // when QEMU answered last
	handed bool          // QEMU was told to send the rest, so from now on the target may have everything

	split  bool // the switch to post-copy was asked for
	copied bool // QEMU says that all of the memory was sent
	ended  bool // there is no QEMU here any more
}

// Step is the source's machine. now is any clock that does not jump; it returns the
// next state and what to do, in order. After Finish no event changes anything.
func (s Source) Step(now time.Duration, ev Event) (Source, []Action) {
	switch s.Phase {
	case PhaseDone:
		return s, nil
	case PhaseSettle:
		return s.settling(now, ev)
	case PhaseCleanup:
		return s.cleaning(ev)
	case PhasePostcopy:
		return s.serving(now, ev)
	case PhaseCheck, PhaseIntent, PhasePrepare, PhaseDisks, PhaseSetup, PhasePrecopy, PhaseSwitchover, PhaseOwnership:
		// under way: the event decides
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
	case Gone:
		return s.gone(now)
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
		return s.decided(now, e.Fate)
	case Tick:
		return s.tick(now)
	}
	return s, nil
}

func (s Source) enter(p Phase, now time.Duration, actions ...Action) (Source, []Action) {
	s.Phase, s.since = p, now
	return s, actions
}

// done goes from one prepared step to the next.
func (s Source) done(now time.Duration) (Source, []Action) {
	s.heard, s.flowed = now, now
	switch s.Phase {
	case PhaseCheck:
		return s.enter(PhaseIntent, now, WriteIntent{})
	case PhaseIntent:
		s.began = now
		return s.enter(PhasePrepare, now, Prepare{})
	case PhasePrepare:
		return s.prepared(now)
	case PhaseSetup:
		s.grew = now
		return s.enter(PhasePrecopy, now)
	case PhaseDisks, PhasePrecopy, PhaseSwitchover, PhaseOwnership, PhasePostcopy, PhaseCleanup, PhaseSettle, PhaseDone:
		// what ends these has an event of its own
	}
	return s, nil
}

// fail gives up before anything was decided. Nothing was written while checking;
// an intent that was refused, or whose fate is unknown, is left to Resolve.
func (s Source) fail(now time.Duration, reason string) (Source, []Action) {
	s.Reason = reason
	if s.Phase == PhaseCheck || s.Phase == "" {
		return s.finish(false, reason)
	}
	actions := []Action{report("aborting the migration: %s", reason), Settle{}}
	if s.Phase == PhasePrecopy {
		// Without a quorum the intent cannot be deleted yet; the guest runs on here meanwhile.
		actions = append([]Action{Brake{}}, actions...)
	}
	return s.enter(PhaseSettle, now, actions...)
}

func (s Source) cancel(now time.Duration) (Source, []Action) {
	switch {
	case s.split: // the guest can only go on at the target: giving up would cost it its memory
		return s, []Action{report("too late to cancel: the guest is resuming on the target")}
	case s.Phase == PhaseOwnership:
		return s, []Action{report("too late to cancel: the memory has been transferred, and the " +
			"configuration store decides which node resumes the guest")}
	}
	return s.fail(now, "cancelled by the user")
}

func (s Source) gone(now time.Duration) (Source, []Action) {
	s.ended = true
	if s.Phase == PhaseOwnership {
		return s, []Action{report("QEMU on this node exited after the memory was sent; the target continues")}
	}
	return s.fail(now, "QEMU on this node exited during the migration")
}

func (s Source) progress(now time.Duration, p Progress) (Source, []Action) {
	s.heard = now
	s, actions := s.note(now, p)
	if s.Phase != PhasePrecopy {
		return s, actions
	}
	if s.meter.last.Round <= 1 {
		s.first = now - s.since
	}
	var pace Pace
	var ended bool
	if s.meter, pace, ended = s.meter.note(now, p); !ended {
		return s, actions
	}
	s, more := s.converge(now, pace)
	return s, append(actions, more...)
}

// loggedRounds is how many rounds have a line in the log each; of later ones each tenth has.
const loggedRounds = 20

// note keeps what one look at the counters tells.
func (s Source) note(now time.Duration, p Progress) (Source, []Action) {
	if p.Sent != s.sent {
		s.sent, s.grew = p.Sent, now
	}
	var ended *model.MigrationRound
	s.Journal, ended = s.Journal.Note(now, s.Phase, p)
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

// Last takes the final figures of a copy that the store said to be over before QEMU did.
func (s Source) Last(now time.Duration, p Progress) Source {
	if !s.copied { // otherwise they are in the journal
		s.Journal, _ = s.Journal.Note(now, PhasePrecopy, p)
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
		return s.paused(now)
	case postcopying(m.Status) && s.split:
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

// confirmEvery is the pause between two words to a target that does not take the guest: the first may have been lost.
const confirmEvery = time.Second

// confirm gives the target the word that it needs where QEMU has a return path. A copy can end without the switch that was
// asked for, so that does not count.
func (s Source) confirm(now time.Duration, actions []Action) (Source, []Action) {
	if !s.Config.Stream.Postcopy || !s.copied || now < s.retry {
		return s, actions
	}
	s.retry = now + confirmEvery
	return s, append(actions, Confirm{})
}

func (s Source) decided(now time.Duration, f Fate) (Source, []Action) {
	switch {
	case f == Theirs && s.split && !s.copied && s.ended:
		return s.forsake()
	case f == Theirs && s.split && !s.copied:
		return s.enter(PhasePostcopy, now, report(
			"the guest is running on the target and fetching its remaining memory from this node"))
	case f == Theirs:
		return s.enter(PhaseCleanup, now, Remove{})
	case f == Mine && s.Phase != PhaseIntent:
		return s.fail(now, "the migration was cancelled on another node")
	}
	return s, nil
}

// switchoverShare is the part of a copy's duration that its switchover may take.
const switchoverShare = 5

// Limits returns how long the guest may be paused for the switchover that is under way, and then for the change of
// ownership. A longer copy is worth a longer wait for a stalled storage or network, up to Config.StallLimit.
func (s Source) Limits() (switchover, ownership time.Duration) {
	if s.split {
		return s.Config.SplitLimit, s.Config.SplitLimit
	}
	earned := min((s.since-s.began)/switchoverShare, s.Config.StallLimit).Truncate(time.Second)
	return max(s.Config.SwitchoverLimit, earned), s.Config.OwnershipLimit
}

func (s Source) tick(now time.Duration) (Source, []Action) {
	spent := now - s.since
	switchover, ownership := s.Limits()
	switch {
	case s.deaf(now):
		return s.fail(now, fmt.Sprintf(
			"QEMU on this node has not responded for %s and may be waiting for disk writes on the target; "+
				"check the network to the target and its storage", s.Config.StallLimit))
	case s.disksStalled(now):
		return s.fail(now, fmt.Sprintf(
			"the disk copy made no progress for %s; check the network to the target and its storage",
			s.Config.StallLimit))
	case s.Phase == PhasePrecopy && now-s.grew >= s.Config.StallLimit:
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

func (s Source) settling(now time.Duration, ev Event) (Source, []Action) {
	e, ok := ev.(Settled)
	if !ok {
		return s, nil
	}
	s.copied = s.copied || e.Copied
	switch {
	case e.Verdict == VerdictMoved && s.split && !s.copied:
		return s.forsake()
	case e.Verdict == VerdictSplit:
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

func (s Source) cleaning(ev Event) (Source, []Action) {
	uncleaned := ""
	switch e := ev.(type) {
	case Done:
	case Failed:
		uncleaned = ", but its old process could not be cleaned up: " + e.Reason
	default:
		return s, nil
	}
	if s.Reason != "" {
		return s.finish(false, s.Reason+anew+uncleaned)
	}
	return s.finish(true, "the guest is running on the target"+uncleaned)
}

func (s Source) finish(ok bool, reason string) (Source, []Action) {
	s.Phase = PhaseDone
	return s, []Action{Finish{OK: ok, Reason: reason}}
}
