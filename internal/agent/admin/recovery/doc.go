// Package recovery keeps snapshots of the configuration, and starts a new generation of a cluster whose majority is
// lost.
//
// [Service] checks that the other nodes are gone ([Attempt]), and builds and installs the new store ([Pending]).
// [Watcher] keeps earlier generations off the shared storages. Stopping and starting the node's member is the agent's
// job.
//
// Invariant: at most one generation starts guests on a shared storage. Start reading with DESIGN.md.
package recovery
