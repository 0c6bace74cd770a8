// Package migrate decides how a running guest moves from one node to another:
// [Source] and [Target] are the two sides' state machines, [Resolve] says what to do
// with whatever a crash, a failure or a cancel left behind. It carries nothing out;
// internal/agent/protocol/qemumigrate does.
//
// Invariants: a side lets its guest run only after the store said that the guest is
// its own (for the target: after the transaction that moves the guest's file; for
// the source: after the transaction that deletes the intent), and a migration is only
// cancelled in QEMU after the intent is gone. Why this is enough stands in
// DESIGN.md. Start reading with [Source.Step].
package migrate

import (
	"fmt"
	"time"
)

// Phase of a migration, as a person sees it.
type Phase string

// The phases in order. Settle replaces the rest when something went wrong or the user cancelled.
const (
	PhaseCheck      Phase = "check"
	PhaseIntent     Phase = "intent"
	PhasePrepare    Phase = "prepare"
	PhaseDisks      Phase = "disks" // of a guest that has some that only its node has
	PhaseSetup      Phase = "setup"
	PhasePrecopy    Phase = "precopy"
	PhaseSwitchover Phase = "switchover"
	PhaseOwnership  Phase = "ownership"
	PhasePostcopy   Phase = "postcopy" // the guest runs on the target, and a part of its memory is still on the source
	PhaseCleanup    Phase = "cleanup"
	PhaseSettle     Phase = "settle"
	PhaseDone       Phase = "done"
)

// Event is something that happened; see the types below.
type Event interface{ event() }

// Action is something to do; see the types below. The shell reports the result of
// each as the event named at its type.
type Action interface{ action() }

// Events of both sides.
type (
	// Begin starts the machine.
	Begin struct{}
	// Tick lets time pass.
	Tick struct{}
	// Done reports that the action of the phase went well.
	Done struct{}
	// Failed reports that the action of the phase did not, or that the other node was
	// lost; Reason is for a person. Uncertain: the intent may have been written.
	Failed struct {
		Reason    string
		Uncertain bool
	}
	// Migration is QEMU's status of the migration: "setup", "active", "pre-switchover", "device",
	// "completed", "failed", "cancelled"; Reason is QEMU's own word on a failure.
	Migration struct{ Status, Reason string }
	// Gone reports that the QEMU process of this side ended.
	Gone struct{}
	// Decided reports what the store says of the intent.
	Decided struct{ Fate Fate }
	// Alive reports that the other node's agent is still at work on this migration.
	Alive struct{}
	// Settled reports the end of a Settle action. Copied: QEMU said meanwhile that all of the memory was sent.
	Settled struct {
		Verdict Verdict
		Copied  bool
	}
)

// Events of the source.
type (
	// Cancel is the user's wish.
	Cancel struct{}
	// NoQuorum reports that the store could not be asked for a while.
	NoQuorum struct{}
	// Stopped reports that the guest stands still.
	Stopped struct{}
	// Progress is one look at QEMU's counters.
	Progress struct {
		Round           int
		Sent, Remaining int64 // bytes
		Pages           int64 // sent, those included that are all zero
		Copied          int64 // bytes of guest memory in those pages
		Dirty           int64 // bytes that the guest writes a second
	}
)

// Events of the target.
type (
	// Abort asks the target to give up; the source's agent sends it.
	Abort struct{ Reason string }
	// Frozen reports that QEMU is silent because nothing may run here at the moment.
	Frozen struct{}
	// Confirmed is the source's word that its QEMU sees the migration as completed, and so cannot go on by itself.
	Confirmed struct{}
)

// Actions of the source.
type (
	// Check asks whether the guest can move at all. → Done, Failed.
	Check struct{}
	// WriteIntent announces the migration in the store. → Done, Failed (it was not
	// written), Failed with Uncertain.
	WriteIntent struct{}
	// Prepare has the target start its QEMU and listen, and sets this side's up. → Done, Failed.
	Prepare struct{}
	// Transfer starts to copy. → Done, Failed.
	Transfer struct{}
	// SetDowntime changes QEMU's downtime-limit. Its result does not matter.
	SetDowntime struct{ Downtime time.Duration }
	// SetThrottle slows the guest's processors down. Its result does not matter.
	SetThrottle struct{ Percent int }
	// Brake makes the copy so slow that it cannot end. Its result does not matter.
	Brake struct{}
	// Confirm tells the target that QEMU here cannot go on by itself. Its result does not matter: it is repeated.
	Confirm struct{}
	// Split stops the guest and switches to post-copy. → Done, Failed.
	Split struct{}
	// Forsake tells the target that the rest of the memory is lost. Its result does not matter.
	Forsake struct{ Reason string }
)

// Actions of the target.
type (
	// Start starts QEMU, paused and waiting, and listens. → Done, Failed.
	Start struct{}
	// Commit moves the guest's file to this node in one transaction with the
	// deletion of the intent. → Decided, once the store has decided.
	Commit struct{}
	// Continue lets the guest run. → Done, Failed.
	Continue struct{}
	// Announce tells the switches where the guest is now. Its result does not matter.
	Announce struct{}
	// Ask asks the source whether it is still at work. → Alive, or nothing.
	Ask struct{}
)

// Actions of both sides.
type (
	// Remove ends QEMU here, on the source after the guest moved, on the target when the rest of its memory is lost, and cleans up. → Done, Failed.
	Remove struct{}
	// Settle runs Resolve until nothing is left to do. → Settled.
	Settle struct{}
	// Report is a line for the log.
	Report struct{ Line string }
	// Finish ends the machine.
	Finish struct {
		OK     bool
		Reason string // what happened, for a person
	}
)

// Fate is what became of an intent, seen from one side.
type Fate string

// The fates. Pending: the intent is still there.
const (
	Pending Fate = "pending"
	// Mine: the guest is this side's own, and the memory of this side's QEMU is the guest's newest.
	Mine Fate = "mine"
	// Theirs: it is not; the QEMU here must never run again.
	Theirs Fate = "theirs"
)

func (Begin) event()     {}
func (Tick) event()      {}
func (Done) event()      {}
func (Failed) event()    {}
func (Migration) event() {}
func (Gone) event()      {}
func (Decided) event()   {}
func (Settled) event()   {}
func (Cancel) event()    {}
func (Stopped) event()   {}
func (Progress) event()  {}
func (NoQuorum) event()  {}
func (Abort) event()     {}
func (Confirmed) event() {}
func (Frozen) event()    {}
func (Alive) event()     {}

func (Check) action()       {}
func (WriteIntent) action() {}
func (Prepare) action()     {}
func (Transfer) action()    {}
func (SetDowntime) action() {}
func (SetThrottle) action() {}
func (Brake) action()       {}
func (Confirm) action()     {}
func (Split) action()       {}
func (Forsake) action()     {}
func (Remove) action()      {}
func (Start) action()       {}
func (Commit) action()      {}
func (Continue) action()    {}
func (Ask) action()         {}
func (Announce) action()    {}
func (Settle) action()      {}
func (Report) action()      {}
func (Finish) action()      {}

func report(format string, args ...any) Action {
	return Report{Line: fmt.Sprintf(format, args...)}
}
