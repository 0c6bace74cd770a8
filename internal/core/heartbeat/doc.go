// Package heartbeat detects guests that run on two nodes at once, and tracks the time since each node's last heartbeat.
// It defines the messages and their evaluation; internal/ha/heartbeat sends and receives them.
//
// It is pure: it reads no clock, opens no socket and starts no goroutine. All times are durations on some node's
// CLOCK_BOOTTIME, and each field says whose. Times of two nodes are compared only through the bounds that exchanged
// datagrams put on their clock offset (offset.go). Wall clocks are not used. Reacting to an alarm is left to the
// operator.
//
// Invariants:
//   - An alarm for an overlap is raised only if, for all clock offsets within the bounds, both nodes ran the guest at
//     the same time for longer than [Tolerance].
//   - Absence is never evidence: nothing follows from a lost datagram, a missing guest or an unresponsive node.
//   - A datagram is used at most once, and only if it was sent after this node began to listen.
//
// Start reading with internal/ha/heartbeat/DESIGN.md, then [Claim], [Recorder] (this node's claims) and [Detector] (the
// comparison with other nodes' claims).
package heartbeat
