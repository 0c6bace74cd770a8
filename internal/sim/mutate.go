package sim

import (
	"strings"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
)

// mutation is a planted bug.
type mutation int

// The planted bugs; [Mutations] describes each. The guard is a node's self-fencing daemon, an epoch is a node's fencing
// counter, and a fence marker is a file on shared storage that tells a node to fence itself, like SBD's poison pill.
const (
	mutNone mutation = iota
	mutDeadlineFromAck
	mutDeadlineTwice
	mutConflictIsCommit
	mutUnknownIsCommit
	mutRenewUncompared
	mutRenewWithoutGuard
	mutFencedIgnored
	mutNoWait
	mutShortWait
	mutDriftSign
	mutFenceUncompared
	mutFenceSameEpoch
	mutFreezeNothing
	mutFreezeUnconfirmed
	mutKillNothing
	mutKillUnconfirmed
	mutNoReset
	mutLateWritesFreeze
	mutBlockNothing
	mutBlockLifted
	mutMarkerIgnored
	mutGuardForgetsFound
	mutNoMark
	mutThawUnchecked
	mutUnguardOnStart
	mutStartWithoutConfig
	mutStartUnguarded
	mutStartUnconfirmed
	mutFenceEpoch
	mutLocalReads
	mutRecordWithoutGuard
	mutRecordDeletedLate
	mutMoveKeepsConfig
	mutMoveLiveUncompared
	mutMoveWritesMore
	mutNoBackoff
	mutContBeforeCommit
	mutCommitWithoutIntent
	mutCommitUnknownIsMine
	mutWatchdogSlow
	mutBMCUUIDIgnored
	mutBMCErrorIsOff
	mutBlocklistEarly
	mutArrivalBackdated
	mutWatchdogUnarmed
	mutResetNothing
	mutShutdownExcused
	mutForgetsEarly
	mutEventsOnly
	mutResetByReboot
	mutLateAnswerDropped
	mutCountdownOnce
	mutPlainLoop
	mutAwaitsPayload
	mutSyncReleaseEarly
	mutSyncUnconfirmedUnmarked
	mutSyncFailoverUncompared
	mutSyncReconnect
	mutSyncStartUnmarked
	mutSyncRollbackUnmarked
	mutSyncUncleanTrusted
	mutSyncCrashClean
	mutSyncRenewUnflushed
	mutSyncForwardEarly
	mutSyncCopyUndrained
	mutSyncRecreatedTrusted
	mutSyncPromoteConnected
	mutSyncAcceptRunning
	mutSyncMigrationKept
	mutSyncFormerAfterLoss
	mutSyncFormerNever
	mutSyncRejoinLossy
	mutSyncRejoinUnchecked
	mutSyncStartUnchecked
	mutSyncArrivalUnheld
	mutSyncFallbackUnused
	mutSyncFallbackReplaced
	mutLast
)

// Mutation describes a deliberately planted bug, which falsifies an input or output of the core. The simulator must
// detect each one.
type Mutation struct {
	Name string `json:"name"`
	What string `json:"what"`
	// Seed is a seed that detects it, and Rule the invariant that is then violated.
	Seed uint64 `json:"seed"`
	Rule Rule   `json:"rule"`
	is   mutation
}

// KnownMutation reports whether there is a planted bug of that name.
func KnownMutation(name string) bool {
	for _, m := range Mutations() {
		if m.Name == name {
			return true
		}
	}
	return false
}

// PlanOf returns the fault plan of a seed.
func PlanOf(seed uint64) Plan { return newSim(Options{Seed: seed}).plan }

// Mutations lists the planted bugs.
func Mutations() []Mutation {
	return []Mutation{
		{
			"deadline-from-ack", "the lease is counted from the response instead of the request",
			43, ruleLease, mutDeadlineFromAck,
		},
		{
			"deadline-half-more", "the guard receives a deadline that is half a lease too late",
			69, ruleLease, mutDeadlineTwice,
		},
		{
			"conflict-is-commit", "a renewal whose comparison failed counts as committed",
			54, ruleEpoch, mutConflictIsCommit,
		},
		{"unknown-is-commit", "a renewal without a response counts as committed", 0, ruleLease, mutUnknownIsCommit},
		{"renew-uncompared", "a renewal is unconditional, so it undoes fencing", 54, ruleEpoch, mutRenewUncompared},
		{
			"renew-without-guard", "a node renews its lease although its guard does not respond",
			80, ruleGuardResponds, mutRenewWithoutGuard,
		},
		{
			"fenced-ignored", "a fenced node registers without killing its guests", 149,
			ruleOldGuestsDead, mutFencedIgnored,
		},
		{
			"wait-skipped", "the recovering node acts on suspicion without waiting for the lease to expire",
			4, ruleTakeoverSafe, mutNoWait,
		},
		{"wait-short", "the recovering node waits only half the required time", 4, ruleTakeoverSafe, mutShortWait},
		{
			"drift-sign",
			"the recovering node subtracts the clock error and the in-flight write allowance instead of adding them",
			4, ruleTakeoverSafe, mutDriftSign,
		},
		{
			"cut-uncompared", "the fencing transaction does not compare the liveness record",
			443, ruleEpoch, mutFenceUncompared,
		},
		{"cut-same-epoch", "fencing does not increment the epoch", 0, ruleEpoch, mutFenceSameEpoch},
		{"freeze-nothing", "the guard reports guests as frozen without freezing them", 0, ruleLease, mutFreezeNothing},
		{
			"freeze-unconfirmed", "the guard treats a freeze request as confirmed without checking",
			133, ruleLease, mutFreezeUnconfirmed,
		},
		{"kill-nothing", "the guard reports guests as dead without killing them", 54, ruleConverged, mutKillNothing},
		{
			"kill-unconfirmed", "the guard treats a kill request as confirmed without checking",
			492, ruleConverged, mutKillUnconfirmed,
		},
		{"reset-skipped", "the guard does not reset the machine", 1029, ruleLateWrite, mutNoReset},
		{
			"late-writes-freeze", "a guest on a storage with late writes is frozen, but the machine is not reset",
			21, ruleLateWrite, mutLateWritesFreeze,
		},
		{
			"block-nothing", "the guard reports a guest's connections as blocked without blocking them",
			71, ruleLateWrite, mutBlockNothing,
		},
		{"block-lifted", "the guard lifts the block when it kills the guest", 71, ruleLateWrite, mutBlockLifted},
		{"pill-ignored", "the guard does not read fence markers", 54, ruleConverged, mutMarkerIgnored},
		{
			"guard-forgets", "a restarted guard does not look for the groups of its predecessor",
			562, ruleLease, mutGuardForgetsFound,
		},
		{"mark-missing", "a group is not marked for a restarted guard to find", 0, ruleGuarded, mutNoMark},
		{"thaw-unchecked", "a starting agent thaws all frozen guests", 344, ruleLease, mutThawUnchecked},
		{
			"unguard-on-start", "a starting agent releases existing guests from the guard",
			80, ruleLease, mutUnguardOnStart,
		},
		{
			"start-without-file", "a guest is started although its configuration is on another node",
			8, ruleOneWriter, mutStartWithoutConfig,
		},
		{
			"start-unguarded", "an HA-managed guest is started in a group that is not registered with the guard",
			0, ruleGuarded, mutStartUnguarded,
		},
		{"start-unconfirmed", "a guest starts although the guard rejected it", 958, ruleGuarded, mutStartUnconfirmed},
		{
			"fence-epoch-off-by-one", "the epoch below which the guard kills guests is one too low",
			149, ruleOldGuestsDead, mutFenceEpoch,
		},
		{
			"local-reads", "reads that must be linearizable are served from the node's local copy",
			1196, ruleOneWriter, mutLocalReads,
		},
		{
			"ack-unguarded", "a guest is recorded as protected before it is registered with the guard",
			48, ruleGuarded, mutRecordWithoutGuard,
		},
		{
			"unack-late", "a guest is released from the guard before its protection record is deleted",
			196, ruleLease, mutRecordDeletedLate,
		},
		{
			"move-keeps-file", "a recovered guest keeps its configuration file under the old path",
			0, ruleOneConfig, mutMoveKeepsConfig,
		},
		{
			"live-uncompared", "neither fencing nor recovery compares the liveness record",
			443, ruleEpoch, mutMoveLiveUncompared,
		},
		{"move-writes-more", "a recovery writes a key that it does not compare", 0, ruleCompared, mutMoveWritesMore},
		{"backoff-none", "an action that keeps failing is repeated four times a second", 13, ruleBackoff, mutNoBackoff},
		{
			"cont-before-commit", "the target resumes the guest before the ownership transaction",
			5, ruleOwnership, mutContBeforeCommit,
		},
		{
			"commit-without-intent", "the target's transaction does not compare the migration record",
			7, ruleTakeoverSafe, mutCommitWithoutIntent,
		},
		{
			"commit-unknown-is-mine", "the target treats a lost response as a commit",
			128, ruleOwnership, mutCommitUnknownIsMine,
		},
		{
			"bmc-uuid-ignored", "a BMC's response is accepted although the BMC belongs to another node",
			28, ruleTakeoverSafe, mutBMCUUIDIgnored,
		},
		{
			"bmc-error-is-off", "an unresponsive BMC counts as reporting power off", 268,
			ruleTakeoverSafe, mutBMCErrorIsOff,
		},
		{
			"blocklist-unconfirmed", "a blocklist request is treated as effective without confirmation",
			69, ruleTakeoverSafe, mutBlocklistEarly,
		},
		{
			"arrival-backdated", "the observer backdates each renewal by four seconds", 0,
			ruleTakeoverSafe, mutArrivalBackdated,
		},
		{"watchdog-unarmed", "the watchdog is opened but never armed", 271, ruleLease, mutWatchdogUnarmed},
		{
			"watchdog-slow", "the watchdog timeout is three times as long as the guard assumes",
			271, ruleLease, mutWatchdogSlow,
		},
		{"reset-nothing", "a guest is reported as reset without being reset", 305, ruleConverged, mutResetNothing},
		{
			"ending-excused",
			"a node that loses power during a clean shutdown is exempted from fencing and never checked again",
			280, ruleConverged, mutShutdownExcused,
		},
		{
			"forgets-early", "a booting node deletes its shutdown record before it has registered",
			467, ruleNeedlessFence, mutForgetsEarly,
		},
		{
			"events-only", "a freeze counts only when the cgroup reports it, which a kernel thread in it prevents",
			0, ruleReset, mutEventsOnly,
		},
		{
			"reset-by-reboot", "the guard resets with reboot(2), which stops the watchdog and can take a minute",
			26, ruleLateWrite, mutResetByReboot,
		},
		{
			"late-answer-dropped", "a response from the store is discarded after the attempt's timeout",
			587, ruleReset, mutLateAnswerDropped,
		},
		{
			"countdown-once", "the guard counts one countdown of a watchdog that resets after two",
			33080, ruleLease, mutCountdownOnce,
		},
		{
			"plain-loop", "a container's loop device is attached to the image instead of the storage daemon's export",
			183, ruleLateWrite, mutPlainLoop,
		},
		{
			"awaits-container", "a freeze counts only when the container's own threads are frozen too",
			183, ruleReset, mutAwaitsPayload,
		},
		{
			"sync-release-early", "held writes are released before the stale commit",
			1, ruleSyncCurrent, mutSyncReleaseEarly,
		},
		{
			"sync-unconfirmed-unmarked", "stale is not committed after an in-sync commit with an unknown outcome",
			0, ruleSyncCurrent, mutSyncUnconfirmedUnmarked,
		},
		{
			"sync-failover-uncompared", "a failover does not compare the record",
			31, ruleSyncLost, mutSyncFailoverUncompared,
		},
		{
			"sync-reconnect", "the relay silently reconnects to a restarted replica",
			19, ruleSyncCurrent, mutSyncReconnect,
		},
		{
			"sync-start-unmarked", "a start neither rejoins the replica nor commits stale",
			1, ruleSyncCurrent, mutSyncStartUnmarked,
		},
		{
			"sync-rollback-unmarked", "a rollback does not commit stale",
			1, ruleSyncCurrent, mutSyncRollbackUnmarked,
		},
		{
			"sync-unclean-trusted", "a start after a crash begins with an empty bitmap",
			5, ruleSyncIdentical, mutSyncUncleanTrusted,
		},
		{
			"sync-crash-clean", "a crash is recorded as a clean stop",
			1, ruleSyncIdentical, mutSyncCrashClean,
		},
		{
			"sync-renew-unflushed", "the bitmap is renewed before the replica has flushed",
			1300, ruleSyncCurrent, mutSyncRenewUnflushed,
		},
		{
			"sync-forward-early", "writes are forwarded before syncing is committed",
			1, ruleSyncPartial, mutSyncForwardEarly,
		},
		{
			"sync-copy-undrained", "a resync reads the bitmap while released writes are in flight",
			67, ruleSyncIdentical, mutSyncCopyUndrained,
		},
		{
			"sync-recreated-trusted", "a resync uses the bitmap for a recreated replica",
			3930, ruleSyncCurrent, mutSyncRecreatedTrusted,
		},
		{
			"sync-promote-connected", "a promotion does not end the old primary's connection",
			8, ruleSyncDeposed, mutSyncPromoteConnected,
		},
		{
			"sync-accept-running", "the old primary becomes the replica while its guest still runs",
			9, ruleSyncDeposed, mutSyncAcceptRunning,
		},
		{
			"sync-migration-kept", "the stale commit does not cancel a migration",
			8, ruleSyncLost, mutSyncMigrationKept,
		},
		{
			"sync-former-after-loss", "the old primary becomes the replica after a failover with loss",
			0, ruleSyncKept, mutSyncFormerAfterLoss,
		},
		{
			"sync-former-never", "the old primary never becomes the replica",
			1, ruleSyncConverged, mutSyncFormerNever,
		},
		{
			"sync-rejoin-lossy", "a running guest rejoins a replica that has lost unflushed writes",
			4, ruleSyncCurrent, mutSyncRejoinLossy,
		},
		{
			"sync-rejoin-unchecked", "a new agent rejoins for a start that has not compared the copies",
			744, ruleSyncConsistent, mutSyncRejoinUnchecked,
		},
		{
			"sync-start-unchecked", "a guest runs after a crash before the copies are identical",
			14, ruleSyncConsistent, mutSyncStartUnchecked,
		},
		{
			"sync-arrival-unheld", "a guest that has migrated writes before it has rejoined",
			1, ruleSyncCurrent, mutSyncArrivalUnheld,
		},
		{
			"sync-fallback-unused", "a failover during a resync does not return to the fallback",
			56, ruleSyncConsistent, mutSyncFallbackUnused,
		},
		{
			"sync-fallback-replaced", "a repeated resync takes a new fallback",
			56, ruleSyncConsistent, mutSyncFallbackReplaced,
		},
	}
}

// observerParams returns the lease timings of an observing node.
func (s *sim) observerParams() lease.Params {
	p := s.params
	switch s.mutation {
	case mutShortWait:
		p.Lease /= 2
	case mutDriftSign:
		p.Lease -= p.Lease / 1_000_000 * 4 * 1000
		p.InFlight = -p.InFlight
		p.Lease -= p.FreezeMargin
	default:
	}
	return p
}

// omitsComparison reports whether the mutation omits the comparison of a key.
func (s *sim) omitsComparison(key string) bool {
	return s.mutation == mutMoveLiveUncompared && strings.HasPrefix(key, model.LivePrefix)
}
