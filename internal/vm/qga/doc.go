// Package qga implements the protocol of the QEMU guest agent, which runs in a guest and communicates over a virtio
// serial port. [Client] is the host side and [Server] the guest side.
//
// It is separate from QEMU's monitor (see internal/vm/qmp) and has no policy: internal/core/health decides whether an
// unresponsive guest has failed. Package qgatest provides a misbehaving agent for tests.
//
// Invariants: a response is never attributed to the wrong request, however late it arrives. A guest can make a call
// fail, but cannot block it beyond its deadline or exhaust the host's memory. Start reading with [Client.Call].
package qga
