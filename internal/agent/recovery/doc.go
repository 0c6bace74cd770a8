// Package recovery keeps snapshots of the configuration, and starts a new generation of a cluster whose majority is lost.
//
// It checks that the other nodes are gone ([Attempt]), builds and installs the new store ([Pending]), and keeps earlier
// generations off the shared storages ([Watcher]). Stopping and starting the node's member is the caller's job.
//
// Invariant: at most one generation starts guests on a shared storage. Start reading with DESIGN.md.
package recovery
