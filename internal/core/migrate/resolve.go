package migrate

import "time"

// Role of a node in a migration.
type Role string

// The roles.
const (
	RoleSource Role = "source"
	RoleTarget Role = "target"
)

// Facts are what one node knows about a guest whose migration nobody here is
// carrying on any more. Resolve needs no history.
type Facts struct {
	// Role is what the intent, or without one this node's own note, says of this node.
	Role Role
	// Intent: the intent is still in the store.
	Intent bool
	// Owner: the guest's file stands under this node's path.
	Owner bool
	// Proven: no other node can have run the guest since this QEMU's memory was its
	// newest. It is only looked at when Owner is set and Intent is not. For the source: the
	// file is older than the intent was. For the target: the revision that deleted the intent created the file.
	Proven bool
	// Live: the target's epoch is that of the intent, so it may own the guest. Only looked at on the target.
	Live bool
	// Word: the target may take the guest only after the source's word; see Target.Word. It is not known whether that was given.
	Word bool
	// GiveUp: the target shall not wait for more memory.
	GiveUp bool
	// WasRunning: the guest ran when the migration began, so it shall run at its end.
	WasRunning bool
	// QEMU is the run state of the process on this node, "" when there is none.
	QEMU string
	// Silent: there is a process that does not answer, so QEMU and Migration are not known. A source that sends the last part of the memory is silent until it
	// has gone out, and where the target has fallen silent that is never.
	Silent bool
	// Migration is query-migrate's status, "" when there was no migration.
	Migration string
	// Waited is how long the facts have been looked at; Grace how long a source leaves a
	// completed target the chance to take the guest.
	Waited, Grace time.Duration
	// Refused counts how often QEMU refused to let the guest go on.
	Refused int
}

// Step to take next.
type Step string

// The steps. After each the facts are gathered anew.
const (
	StepNothing Step = "nothing" // settled
	StepWait    Step = "wait"    // look again soon
	StepRelease Step = "release" // transaction: delete the intent
	StepCommit  Step = "commit"  // transaction: move the file here, delete the intent
	StepCancel  Step = "cancel"  // migrate_cancel
	StepBreak   Step = "break"   // break QEMU's connection to the target, which it takes also while it is silent
	StepResume  Step = "resume"  // cont, and announce
	StepDestroy Step = "destroy" // end the process and clean up after it
)

// Verdict says where the guest is when there is nothing left to do.
type Verdict string

// The verdicts: running (or paused as its user left it) on this node; owned by
// another node; owned by this node without a process, for the HA worker or a person to start; on the target, which still fetches
// memory from the source, whichever of the two this node is: see Source.Resume and Target.Resume.
const (
	VerdictHere    Verdict = "here"
	VerdictMoved   Verdict = "moved"
	VerdictStopped Verdict = "stopped"
	VerdictSplit   Verdict = "split"
)

// Decision is Resolve's answer.
type Decision struct {
	Step    Step
	Verdict Verdict // of StepNothing
	Reason  string
}

// Resolve says what to do next about a migration that broke off, on the node that
// the facts are from. It is level-triggered: carry out, look again, ask again, until StepNothing.
func Resolve(f Facts) Decision {
	switch {
	case f.Silent:
		return resolveSilent(f)
	case f.Intent && f.Role == RoleSource:
		return resolveSource(f)
	case f.Intent:
		return resolveTarget(f)
	case !f.Owner && f.QEMU == "":
		return Decision{StepNothing, VerdictMoved, "the guest belongs to another node"}
	case !f.Owner && f.Role == RoleSource && postcopying(f.Migration):
		return Decision{StepNothing, VerdictSplit, "the guest belongs to another node and is fetching its memory from this node"}
	case !f.Owner:
		return Decision{Step: StepDestroy, Reason: "the guest belongs to another node; its local process must never run again"}
	case f.QEMU == "":
		return Decision{StepNothing, VerdictStopped, "the guest belongs to this node and has no process"}
	default:
		return resolveOwn(f)
	}
}

// resolveSilent does what is right whatever the process would say. Who the guest belongs to is decided without it: a source that stands still for a target that
// has fallen silent would stand still for ever.
func resolveSilent(f Facts) Decision {
	switch {
	case f.Intent && (f.Role == RoleSource || f.GiveUp || !f.Live):
		return Decision{Step: StepRelease, Reason: "QEMU does not respond; the guest stays on the source"}
	case !f.Intent && !f.Owner && (f.Role == RoleTarget || !f.Word):
		return Decision{Step: StepDestroy, Reason: "the guest belongs to another node; its unresponsive local process must never run again"}
	case !f.Intent && f.Owner && f.Role == RoleSource:
		return Decision{Step: StepBreak, Reason: "QEMU is blocked on the target and does not respond; closing the migration connection"}
	default:
		return Decision{Step: StepWait, Reason: "QEMU does not respond"}
	}
}

// resolveSource: nobody carries the migration on, so the source takes the guest
// back, after leaving a target that has everything the time to take it.
func resolveSource(f Facts) Decision {
	arrived := f.Migration == "completed" && !f.Word || postcopying(f.Migration)
	switch {
	case arrived && f.QEMU != "" && f.Waited < f.Grace:
		return Decision{Step: StepWait, Reason: "waiting for the target to take over the guest"}
	default:
		return Decision{Step: StepRelease, Reason: "the migration cannot continue; the guest stays on this node"}
	}
}

func resolveTarget(f Facts) Decision {
	switch {
	case f.QEMU == "":
		return Decision{Step: StepRelease, Reason: "this node has no process for the incoming guest; the guest stays on the source"}
	case !f.Live:
		return Decision{Step: StepRelease, Reason: "this node was fenced during the migration; the guest stays on the source"}
	case f.Migration == "completed" && f.Word && !f.GiveUp:
		return Decision{Step: StepWait, Reason: "the guest state was received; waiting for the source to confirm that it cannot resume the guest"}
	case f.Migration == "completed" && !f.Word || postcopying(f.Migration):
		return Decision{Step: StepCommit, Reason: "the guest state was received; this node is taking ownership"}
	case f.Migration == "failed" || f.Migration == "" || f.GiveUp:
		return Decision{Step: StepRelease, Reason: "the guest state was not received; the guest stays on the source"}
	default:
		return Decision{Step: StepWait, Reason: "the guest state is still being received"}
	}
}

// resolveOwn: the guest is this node's, the intent is gone, and there is a process.
func resolveOwn(f Facts) Decision {
	switch {
	case f.QEMU == "inmigrate":
		return Decision{Step: StepDestroy, Reason: "a process is left over from an incoming migration"}
	case copying(f.Migration):
		return Decision{Step: StepCancel, Reason: "the migration record was removed; stopping the transfer"}
	case f.Migration == "cancelling":
		return Decision{Step: StepWait, Reason: "QEMU is stopping the transfer"}
	case postcopying(f.Migration) && f.Role == RoleSource && f.QEMU != "running":
		return Decision{Step: StepDestroy, Reason: "a post-copy migration had started, and QEMU cannot resume the guest on this node"}
	case postcopying(f.Migration) && f.Proven && (f.QEMU == "running" || !f.WasRunning):
		return Decision{StepNothing, VerdictSplit, "the guest is running on this node and fetching its memory from the source"}
	case f.QEMU == "running":
		return Decision{StepNothing, VerdictHere, "the guest is running on this node"}
	case f.Role == RoleTarget && f.Migration != "completed" && !postcopying(f.Migration):
		return Decision{Step: StepDestroy, Reason: "the guest state was not received completely"}
	case !f.Proven && (f.QEMU == "postmigrate" || f.Role == RoleTarget || f.Word && f.Migration == "failed"): // a switch to post-copy can end so, too
		return Decision{Step: StepDestroy, Reason: "another node may have run the guest in the meantime; the local memory state is stale"}
	case !f.WasRunning:
		return Decision{StepNothing, VerdictHere, "the guest is on this node and remains paused"}
	case f.Refused >= maxRefused:
		return Decision{Step: StepDestroy, Reason: "QEMU refuses to resume the guest"}
	case f.QEMU == "paused" || f.QEMU == "postmigrate" || f.QEMU == "finish-migrate":
		return Decision{Step: StepResume, Reason: "the guest belongs to this node; resuming it"}
	default:
		return Decision{StepNothing, VerdictHere, "the guest is on this node in state " + f.QEMU}
	}
}

// maxRefused bounds the attempts to continue: with the pause between two of
// them that is more than the 5 s in which an image lock of a dying process goes away.
const maxRefused = 50

func copying(status string) bool {
	return status == "setup" || status == "active" || status == "device" || status == "pre-switchover"
}
