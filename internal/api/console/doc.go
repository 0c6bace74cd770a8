// Package console has the words with which Proxmox VE's clients begin a guest's console, and in which they send what is typed: RFB's login by
// a password, and the messages of a terminal.
//
// It reads and writes streams and knows neither web sockets nor guests; who may see a console is decided elsewhere. Whoever calls it
// bounds the time, by closing the stream. Invariant: nothing of a guest is shown before the client has shown the password or the line that was
// asked for.
//
// Start reading with [ServeDisplay] and [ServeTerminal].
package console
