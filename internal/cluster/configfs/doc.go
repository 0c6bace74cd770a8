// Package configfs mounts the cluster's replicated configuration as files, by FUSE.
//
// It shows what the agent's copy of the store has, collects what is written into a file, and hands that over when the file is
// closed. It decides nothing: whether a change may be, and how it is made, is the [Changer]'s, which the agent is.
//
// Invariants: reading asks nobody and waits for no write; close returns what became of the change; no file is ever half of what was
// written, but for programs that take turns at one descriptor.
//
// DESIGN.md beside this file says which file comes from where and which error means what. Start reading with [Serve], then dir.go
// and file.go.
package configfs
