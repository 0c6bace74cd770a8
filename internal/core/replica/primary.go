// Package replica defines the protocol of synchronous replication: the steps of the primary, which is the guest's node,
// and the transitions of the job's record in the store.
//
// It moves no data; agent/transfer/syncrep does. Invariant: while the record says in-sync, the replica has every write
// that the guest has seen flushed. Start reading with DESIGN.md and [Next].
package replica

// Step is what the primary does next. It does one at a time.
type Step string

// The steps. A primary begins with [First]. Its relay, the NBD proxy that sends each of the guest's writes to the
// replica, holds the writes (delays their acknowledgement) until a Release, Copy or Recheck.
const (
	// Rejoin opens a new connection to a replica that is in sync, while the guest's writes are held. If the relay may
	// have acknowledged writes that were not flushed, it fails unless the replica still has them.
	Rejoin Step = "rejoin"
	// Recheck does the same as Copy, but after a Rejoin. A guest that is starting does not run until a Recheck or a
	// MarkStale is done.
	Recheck Step = "recheck"
	// MarkStale commits [Stale]. The guest's writes are held.
	MarkStale Step = "mark-stale"
	// Release acknowledges the held writes, and later ones, without the replica.
	Release Step = "release"
	// Connect opens a new connection to the replica.
	Connect Step = "connect"
	// MarkSyncing commits [Syncing].
	MarkSyncing Step = "mark-syncing"
	// Copy resyncs the replica: it makes each write wait for the replica, sends what the replica has missed, and
	// flushes it. When the connection fails, the writes are held, and this step or a later one fails.
	Copy Step = "copy"
	// MarkInSync commits [InSync].
	MarkInSync Step = "mark-in-sync"
	// Watch waits for a failure or for the guest's exit.
	Watch Step = "watch"
	// MarkClean commits [Clean].
	MarkClean Step = "mark-clean"
	// End is the final step, and does nothing. Writes that are held are never acknowledged.
	End Step = "end"
)

// Result is how a step ended.
type Result string

// The results.
const (
	Done Result = "done"
	// Failed includes a commit whose outcome is unknown.
	Failed Result = "failed"
	// Disconnected is a failure in which the connection was closed, with neither a timeout nor an error from the
	// replica.
	Disconnected Result = "disconnected"
	// Deposed means that the guest belongs to another node.
	Deposed Result = "deposed"
	// Stopped means that the guest has exited with all its writes complete and flushed on both nodes.
	Stopped Result = "stopped"
	// Crashed is any other exit.
	Crashed Result = "crashed"
)

// First returns the first step of the primary on node. attached means that all writes of the guest's process, past and
// future, pass through a relay.
func First(r Record, node string, attached bool) Step {
	if attached && Current(r, node) {
		return Rejoin
	}
	return MarkStale
}

// Next returns the step that follows a result.
func Next(s Step, r Result) Step {
	switch {
	case s == Watch && r == Stopped:
		return MarkClean
	case s == End || s == MarkClean || r != Done && r != Failed && r != Disconnected:
		return End
	case r == Disconnected && (s == Watch || s == Recheck):
		return Rejoin
	case r != Done: // even if the replica is not in sync yet, because a MarkInSync commit may still be in flight
		return MarkStale
	}
	return map[Step]Step{
		MarkStale: Release, Release: Connect, Connect: MarkSyncing, MarkSyncing: Copy, Copy: MarkInSync,
		Rejoin: Recheck, Recheck: MarkInSync, MarkInSync: Watch, Watch: Watch,
	}[s]
}
