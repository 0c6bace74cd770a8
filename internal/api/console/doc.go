// Package console implements the console handshakes of Proxmox VE's clients: RFB password authentication, and the
// terminal login and input messages.
//
// It works on plain streams, and knows nothing of WebSockets, guests or permissions. The caller enforces timeouts by
// closing the stream. Invariant: no guest output is sent before the client has presented the password or login line.
//
// Start reading with [ServeDisplay] and [ServeTerminal].
package console
