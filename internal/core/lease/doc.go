// Package lease contains the timing rules and state machines that keep two nodes from running one guest. They decide
// until when a node may run protected guests, when another node may take them over, and what the guard does in between.
// The guard is the node's self-fencing daemon, and a guest is protected while it is registered with it, as HA-managed
// guests are.
//
// It is pure: it reads no clock, opens no file and starts no goroutine. All times are durations on the caller's
// CLOCK_BOOTTIME, and times of different machines are never compared. The agent and internal/ha/guard execute its
// actions against the store, the guard process and the kernel, and report the results.
//
// Invariants:
//
//   - A deadline counts from the time at which a committed renewal was sent, never from the response.
//
//   - A node that takes over counts from the arrival of the last renewal, and waits longer than the lease by the
//     maximum drift between two clocks.
//
//   - At every instant, either all protected groups are confirmed frozen or dead, or the watchdog will reset the
//     machine no later than the deadline.
//
// Start reading with [Params], then [Renewer] (this node's lease), [Observer] (other nodes' leases) and [Guard].
package lease
