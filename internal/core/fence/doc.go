// Package fence decides what proves that a node's guests are dead or blocked from their storage, so that they may be
// started elsewhere before the node's lease expires.
//
// It is pure: it reads no clock, contacts no BMC and starts no goroutine. All times are on the caller's CLOCK_BOOTTIME.
// The drivers, and the code that runs them concurrently, are in internal/ha/fence. Its DESIGN.md explains why a faulty
// BMC is never worse than relying on the lease.
//
// Invariant: doubtful evidence is not a proof. Rejecting a proof only costs the rest of the lease. Start reading with
// [Judge], then [Proof].
package fence
