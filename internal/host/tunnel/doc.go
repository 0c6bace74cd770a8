// Package tunnel carries a byte stream between two processes on different nodes, over connections that may break. Data
// in flight is resent over the next connection, so the processes notice only a pause. Post-copy migration uses it,
// because a guest's memory is then split between two nodes and is lost if their stream ends (DESIGN.md).
//
// Other encrypted migrations use a pair of relays ([Send], [Receive]), which carry several connections and resend
// nothing.
//
// Each end is a separate process ([Main], [RelayMain]), which outlives the agent (Sauh's per-node daemon) that started
// it and exits with the stream.
//
// Invariants: each side receives every byte of the other exactly once and in order, or a premature end of the stream,
// which its reader treats as an error. Only a holder of the key can connect.
//
// Start reading at session.go or relay.go.
package tunnel
