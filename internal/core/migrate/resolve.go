package migrate

import "time"

// Role is a node's side in a migration.
type Role string

// The roles.
const (
	RoleSource Role = "source"
	RoleTarget Role = "target"
)

// Facts are what one node knows about a guest whose migration has failed or was interrupted. Resolve needs no other
// history.
type Facts struct {
	// Role is this node's role according to its state file or the migration record.
	Role Role
	// Intent is set if the migration record, also called the intent, still exists.
	Intent bool
	// Owner is set if the guest's configuration is under this node's path.
	Owner bool
	// MemoryCurrent is set if no other node can have run the guest since this QEMU's memory was last up to date. It
	// matters only if Owner is set and Intent is not. On the source, the proof is that the configuration was created
	// before the migration record. On the target, it is that the revision that deleted the record created the
	// configuration.
	MemoryCurrent bool
	// EpochCurrent is set if the target still has the epoch (its fencing counter) that the migration record names: it
	// has not been fenced since, and so may become the owner. It matters only on the target.
	EpochCurrent bool
	// NeedsConfirmation is Target.NeedsConfirmation. Resolve does not know whether the source has confirmed.
	NeedsConfirmation bool
	// GiveUp tells the target not to wait for more memory.
	GiveUp bool
	// WasRunning is set if the guest was running when the migration began, so that it must run at the end.
	WasRunning bool
	// QEMU is the run state of the process on this node, or "" if there is none.
	QEMU string
	// Unresponsive is set if a process exists but does not respond, so QEMU and Migration are unknown. In the
	// switchover, a source does not respond until it has sent the last byte, which never happens if the target is
	// unresponsive.
	Unresponsive bool
	// Migration is the status from query-migrate, or "" if there was no migration.
	Migration string
	// Waited is the time since the first call of Resolve. Grace is how long a source lets a complete target try to
	// commit.
	Waited, Grace time.Duration
	// ResumeFailures counts how often QEMU has refused to resume the guest.
	ResumeFailures int
}

// Step is what the caller of Resolve does next.
type Step string

// The steps. After each one, the caller gathers the facts again.
const (
	StepNothing Step = "nothing" // resolved
	StepWait    Step = "wait"    // retry soon
	StepAbort   Step = "release" // the abort: delete the migration record
	StepCommit  Step = "commit"  // the commit: move the configuration here and delete the record
	StepCancel  Step = "cancel"  // migrate_cancel
	StepYank    Step = "break"   // yank the connections to the target, which works even while QEMU is blocked
	StepResume  Step = "resume"  // cont and announce-self
	StepDestroy Step = "destroy" // terminate the process and clean up
)

// Verdict says where the guest is once a migration is resolved.
type Verdict string

// The verdicts:
//
//   - VerdictHere: the guest runs on this node, or is paused as it was before.
//   - VerdictMoved: another node owns it.
//   - VerdictStopped: this node owns it and has no process. The HA worker or a user starts it.
//   - VerdictPostcopy: the target owns it and still fetches memory from the source. Both sides get this verdict; see
//     Source.Resume and Target.Resume.
const (
	VerdictHere     Verdict = "here"
	VerdictMoved    Verdict = "moved"
	VerdictStopped  Verdict = "stopped"
	VerdictPostcopy Verdict = "split"
)

// Decision is the result of Resolve.
type Decision struct {
	Step    Step
	Verdict Verdict // only with StepNothing
	Reason  string
}

// Resolve returns the next step for a failed or interrupted migration, on the node that the facts describe. It is
// level-triggered: the caller executes the step, gathers the facts and calls it again, until it returns StepNothing.
func Resolve(f Facts) Decision {
	switch {
	case f.Unresponsive:
		return resolveUnresponsive(f)
	case f.Intent && f.Role == RoleSource:
		return resolveSource(f)
	case f.Intent:
		return resolveTarget(f)
	case !f.Owner && f.QEMU == "":
		return Decision{StepNothing, VerdictMoved, "the guest belongs to another node"}
	case !f.Owner && f.Role == RoleSource && postcopying(f.Migration):
		return Decision{
			StepNothing, VerdictPostcopy, "the guest belongs to another node and is fetching its memory from this node",
		}
	case !f.Owner:
		return Decision{
			Step: StepDestroy, Reason: "the guest belongs to another node; its local process must never run again",
		}
	case f.QEMU == "":
		return Decision{StepNothing, VerdictStopped, "the guest belongs to this node and has no process"}
	default:
		return resolveOwn(f)
	}
}

// resolveUnresponsive takes only steps that are safe in every state of the process. Ownership must be decided without
// QEMU, because a source that is blocked on an unresponsive target would otherwise stay paused forever.
func resolveUnresponsive(f Facts) Decision {
	switch {
	case f.Intent && (f.Role == RoleSource || f.GiveUp || !f.EpochCurrent):
		return Decision{Step: StepAbort, Reason: "QEMU does not respond; the guest stays on the source"}
	case !f.Intent && !f.Owner && (f.Role == RoleTarget || !f.NeedsConfirmation):
		return Decision{
			Step:   StepDestroy,
			Reason: "the guest belongs to another node; its unresponsive local process must never run again",
		}
	case !f.Intent && f.Owner && f.Role == RoleSource:
		return Decision{
			Step:   StepYank,
			Reason: "QEMU is blocked on the target and does not respond; closing the migration connection",
		}
	default:
		return Decision{Step: StepWait, Reason: "QEMU does not respond"}
	}
}

// resolveSource aborts the migration. If the target can run the guest, it first gets the grace period to commit.
func resolveSource(f Facts) Decision {
	arrived := f.Migration == "completed" && !f.NeedsConfirmation || postcopying(f.Migration)
	switch {
	case arrived && f.QEMU != "" && f.Waited < f.Grace:
		return Decision{Step: StepWait, Reason: "waiting for the target to take over the guest"}
	default:
		return Decision{Step: StepAbort, Reason: "the migration cannot continue; the guest stays on this node"}
	}
}

func resolveTarget(f Facts) Decision {
	switch {
	case f.QEMU == "":
		return Decision{
			Step: StepAbort, Reason: "this node has no process for the incoming guest; the guest stays on the source",
		}
	case !f.EpochCurrent:
		return Decision{
			Step: StepAbort, Reason: "this node was fenced during the migration; the guest stays on the source",
		}
	case f.Migration == "completed" && f.NeedsConfirmation && !f.GiveUp:
		return Decision{
			Step:   StepWait,
			Reason: "the guest state was received; waiting for the source to confirm that it cannot resume the guest",
		}
	case f.Migration == "completed" && !f.NeedsConfirmation || postcopying(f.Migration):
		return Decision{Step: StepCommit, Reason: "the guest state was received; this node is taking ownership"}
	case f.Migration == "failed" || f.Migration == "" || f.GiveUp:
		return Decision{Step: StepAbort, Reason: "the guest state was not received; the guest stays on the source"}
	default:
		return Decision{Step: StepWait, Reason: "the guest state is still being received"}
	}
}

// resolveOwn handles a guest that this node owns, with a process and without a migration record.
func resolveOwn(f Facts) Decision {
	switch {
	case f.QEMU == "inmigrate":
		return Decision{Step: StepDestroy, Reason: "a process is left over from an incoming migration"}
	case copying(f.Migration):
		return Decision{Step: StepCancel, Reason: "the migration record was removed; stopping the transfer"}
	case f.Migration == "cancelling":
		return Decision{Step: StepWait, Reason: "QEMU is stopping the transfer"}
	case postcopying(f.Migration) && f.Role == RoleSource && f.QEMU != "running":
		return Decision{
			Step:   StepDestroy,
			Reason: "a post-copy migration had started, and QEMU cannot resume the guest on this node",
		}
	case postcopying(f.Migration) && f.MemoryCurrent && (f.QEMU == "running" || !f.WasRunning):
		return Decision{
			StepNothing, VerdictPostcopy, "the guest is running on this node and fetching its memory from the source",
		}
	case f.QEMU == "running":
		return Decision{StepNothing, VerdictHere, "the guest is running on this node"}
	case f.Role == RoleTarget && f.Migration != "completed" && !postcopying(f.Migration):
		return Decision{Step: StepDestroy, Reason: "the guest state was not received completely"}
	// a switch to post-copy can also end in "failed"
	case !f.MemoryCurrent &&
		(f.QEMU == "postmigrate" || f.Role == RoleTarget || f.NeedsConfirmation && f.Migration == "failed"):
		return Decision{
			Step:   StepDestroy,
			Reason: "another node may have run the guest in the meantime; the local memory state is stale",
		}
	case !f.WasRunning:
		return Decision{StepNothing, VerdictHere, "the guest is on this node and remains paused"}
	case f.ResumeFailures >= maxResumeFailures:
		return Decision{Step: StepDestroy, Reason: "QEMU refuses to resume the guest"}
	case f.QEMU == "paused" || f.QEMU == "postmigrate" || f.QEMU == "finish-migrate":
		return Decision{Step: StepResume, Reason: "the guest belongs to this node; resuming it"}
	default:
		return Decision{StepNothing, VerdictHere, "the guest is on this node in state " + f.QEMU}
	}
}

// maxResumeFailures limits the attempts to resume. With the delay between them, they outlast the 5 s in which an
// exiting process releases its image locks.
const maxResumeFailures = 50

func copying(status string) bool {
	return status == "setup" || status == "active" || status == "device" || status == "pre-switchover"
}
