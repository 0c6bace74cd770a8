// Package tunnel carries a stream of bytes between a process of this node and one of another, over connections that may break: what was under
// way is sent again over the next one, and neither process notices more than a pause. It serves post-copy, in which a guest runs on one node while its
// memory is on another, and nobody can bring the two together again once their stream has ended (DESIGN.md).
//
// An end is a process of its own ([Main]), which outlives the agent that started it and ends with the stream.
//
// Invariants: each side gets every byte of the other once and in order, or the end of the stream before its time, which is an error to whoever reads it; nobody without
// the key takes part.
//
// Start reading with session.go.
package tunnel
