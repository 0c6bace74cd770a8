// Package migrate contains the decisions of a live migration. [Source] and [Target] are the state machines of the two
// sides, and [Resolve] decides what to do after a crash, a failure or a cancellation. It performs no I/O;
// internal/agent/protocol/qemumigrate executes its actions.
//
// The migration record, called the intent in identifiers and store keys, exists while the migration runs. The target's
// commit deletes it and moves the guest's configuration to the target. An abort only deletes it.
//
// Invariants: the target runs the guest only after the commit. Once the target may have all of the memory, the source
// runs the guest only after the abort. QEMU's migration is cancelled only after the record is gone. DESIGN.md explains
// why that is sufficient. Start reading with [Source.Step].
package migrate

import (
	"fmt"
	"time"
)

// Phase is the stage of a migration, as shown to the user.
type Phase string

// The phases, in order. After a failure or a cancellation, PhaseSettle replaces the remaining ones and runs [Resolve].
const (
	PhaseCheck      Phase = "check"
	PhaseIntent     Phase = "intent"
	PhasePrepare    Phase = "prepare"
	PhaseDisks      Phase = "disks" // only for a guest with local disks
	PhaseSetup      Phase = "setup"
	PhasePrecopy    Phase = "precopy"
	PhaseSwitchover Phase = "switchover"
	PhaseOwnership  Phase = "ownership"
	PhasePostcopy   Phase = "postcopy" // the guest runs on the target, and part of its memory is still on the source
	PhaseCleanup    Phase = "cleanup"
	PhaseSettle     Phase = "settle"
	PhaseDone       Phase = "done"
)

// Event is an input of a state machine.
type Event interface{ event() }

// Action is an output of a state machine. The caller executes it and reports the result as one of the events that the
// action's comment lists after "→".
type Action interface{ action() }

// Events of both sides.
type (
	// Begin starts the state machine.
	Begin struct{}
	// Tick advances the time.
	Tick struct{}
	// Done reports that the phase's action succeeded.
	Done struct{}
	// Failed reports that the phase's action failed, or that the other node was lost. Reason is shown to the user.
	// Uncertain means that the migration record may have been written.
	Failed struct {
		Reason    string
		Uncertain bool
	}
	// Migration is QEMU's migration status, such as "setup", "active", "pre-switchover", "device", "completed",
	// "failed" or "cancelled". Reason is QEMU's description of a failure.
	Migration struct{ Status, Reason string }
	// Exited reports that this side's QEMU process has exited.
	Exited struct{}
	// Decided reports the migration's outcome according to the store.
	Decided struct{ Outcome Outcome }
	// Alive reports that the other node's agent is still working on this migration.
	Alive struct{}
	// Reconciled is the result of Reconcile. Copied means that QEMU reported in the meantime that it had sent all of
	// the memory.
	Reconciled struct {
		Verdict Verdict
		Copied  bool
	}
)

// Events of the source.
type (
	// Cancel is the user's request to cancel.
	Cancel struct{}
	// NoQuorum reports that the store has had no quorum for several seconds.
	NoQuorum struct{}
	// Stopped reports that QEMU has paused the guest.
	Stopped struct{}
	// Progress is a sample of QEMU's migration counters.
	Progress struct {
		Round           int
		Sent, Remaining int64 // bytes
		Pages           int64 // pages sent, including zero pages
		Copied          int64 // bytes of guest memory in those pages
		Dirty           int64 // dirty rate in bytes per second
	}
)

// Events of the target.
type (
	// Abort is the source's request that the target give up.
	Abort struct{ Reason string }
	// Frozen reports that QEMU does not respond while this node may not run guests, for example without a valid lease.
	Frozen struct{}
	// Confirmed is the source's confirmation that its QEMU reports "completed", and so cannot resume by itself.
	Confirmed struct{}
)

// Actions of the source.
type (
	// Check verifies that the guest can migrate. → Done, Failed.
	Check struct{}
	// WriteIntent writes the migration record (the intent). → Done, Failed (it was not written), Failed with Uncertain.
	WriteIntent struct{}
	// Prepare makes the target start its QEMU and listen, and configures the source's QEMU. → Done, Failed.
	Prepare struct{}
	// Transfer starts the memory copy. → Done, Failed.
	Transfer struct{}
	// SetDowntime changes QEMU's downtime-limit. It has no result.
	SetDowntime struct{ Downtime time.Duration }
	// SetThrottle throttles the guest's vCPUs. It has no result.
	SetThrottle struct{ Percent int }
	// SlowCopy slows the memory copy down so that it cannot complete. It has no result.
	SlowCopy struct{}
	// Confirm tells the target that the source's QEMU cannot resume by itself. It has no result, because it is
	// repeated.
	Confirm struct{}
	// SwitchToPostcopy pauses the guest and switches to post-copy. → Done, Failed.
	SwitchToPostcopy struct{}
	// AbortTarget tells the target that the remaining memory is lost. It has no result.
	AbortTarget struct{ Reason string }
)

// Actions of the target.
type (
	// Start starts a paused QEMU that listens for the incoming migration. → Done, Failed.
	Start struct{}
	// Commit moves the guest's configuration to this node and deletes the migration record, in one transaction. →
	// Decided, once the outcome is known.
	Commit struct{}
	// Continue resumes the guest. → Done, Failed.
	Continue struct{}
	// Announce announces the guest's new location to the network switches. It has no result.
	Announce struct{}
	// AskSource asks the source whether it is still working on the migration. → Alive, or nothing.
	AskSource struct{}
)

// Actions of both sides.
type (
	// Remove terminates this side's QEMU and cleans up: on the source after the commit, and on the target when the
	// remaining memory is lost. → Done, Failed.
	Remove struct{}
	// Reconcile runs Resolve until nothing is left to do. → Reconciled.
	Reconcile struct{}
	// Report is a line for the log.
	Report struct{ Line string }
	// Finish ends the state machine.
	Finish struct {
		OK     bool
		Reason string // shown to the user
	}
)

// Outcome says which side owns the guest according to the store, from the perspective of one side.
type Outcome string

// The outcomes. Pending means that the migration record still exists.
const (
	Pending Outcome = "pending"
	// Mine means that this node owns the guest, and that its QEMU has the guest's current memory.
	Mine Outcome = "mine"
	// Theirs is any other outcome. This node's QEMU must never run the guest again.
	Theirs Outcome = "theirs"
)

func (Begin) event()      {}
func (Tick) event()       {}
func (Done) event()       {}
func (Failed) event()     {}
func (Migration) event()  {}
func (Exited) event()     {}
func (Decided) event()    {}
func (Reconciled) event() {}
func (Cancel) event()     {}
func (Stopped) event()    {}
func (Progress) event()   {}
func (NoQuorum) event()   {}
func (Abort) event()      {}
func (Confirmed) event()  {}
func (Frozen) event()     {}
func (Alive) event()      {}

func (Check) action()            {}
func (WriteIntent) action()      {}
func (Prepare) action()          {}
func (Transfer) action()         {}
func (SetDowntime) action()      {}
func (SetThrottle) action()      {}
func (SlowCopy) action()         {}
func (Confirm) action()          {}
func (SwitchToPostcopy) action() {}
func (AbortTarget) action()      {}
func (Remove) action()           {}
func (Start) action()            {}
func (Commit) action()           {}
func (Continue) action()         {}
func (AskSource) action()        {}
func (Announce) action()         {}
func (Reconcile) action()        {}
func (Report) action()           {}
func (Finish) action()           {}

func report(format string, args ...any) Action {
	return Report{Line: fmt.Sprintf(format, args...)}
}
