// Package replica has the protocol of synchronous replication: the steps of the primary, which is the guest's node, and
// the rules for the job's record in the store.
//
// It moves no data; agent/transfer/syncrep does. Invariant: while the record says in-sync, the replica has every write that the
// guest has seen flushed. Start reading with DESIGN.md and [Next].
package replica

// Step is what the primary does next. It does one at a time.
type Step string

// The steps. A primary begins with MarkStale, and holds the guest's writes until its first Release.
const (
	// MarkStale commits [Stale]. The guest's writes are held.
	MarkStale Step = "mark-stale"
	// Release acknowledges the held writes, and later ones, without the replica.
	Release Step = "release"
	// Connect opens a new connection to the replica.
	Connect Step = "connect"
	// MarkSyncing commits [Syncing].
	MarkSyncing Step = "mark-syncing"
	// Copy makes each write wait for the replica, sends what the replica has missed, and flushes it. When the connection
	// fails, the writes are held, and this step or a later one fails.
	Copy Step = "copy"
	// MarkInSync commits [InSync].
	MarkInSync Step = "mark-in-sync"
	// Watch waits for a failure or for the guest's exit.
	Watch Step = "watch"
	// MarkClean commits [Clean].
	MarkClean Step = "mark-clean"
	// End does nothing. Writes that are held are never acknowledged.
	End Step = "end"
)

// Result is how a step ended.
type Result string

// The results.
const (
	Done Result = "done"
	// Failed includes a commit whose outcome is unknown.
	Failed Result = "failed"
	// Deposed means that the guest belongs to another node.
	Deposed Result = "deposed"
	// Stopped means that the guest has exited with all its writes complete and flushed on both nodes.
	Stopped Result = "stopped"
	// Crashed is any other exit.
	Crashed Result = "crashed"
)

// Next returns the step that follows a result.
func Next(s Step, r Result) Step {
	switch {
	case s == Watch && r == Stopped:
		return MarkClean
	case s == End || s == MarkClean || r != Done && r != Failed:
		return End
	case r == Failed: // also before in-sync: that commit may still be on its way
		return MarkStale
	}
	return map[Step]Step{
		MarkStale: Release, Release: Connect, Connect: MarkSyncing, MarkSyncing: Copy, Copy: MarkInSync,
		MarkInSync: Watch, Watch: Watch,
	}[s]
}
