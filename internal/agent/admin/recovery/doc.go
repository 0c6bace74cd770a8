// Package recovery keeps snapshots of the configuration, and starts a new generation of a cluster whose majority is
// lost. A generation is the cluster with one particular store; each recovery or restore builds a new store.
//
// [Service] checks that the other nodes are gone ([Attempt]), and builds and installs the new store ([Pending]).
// [Watcher] keeps earlier generations from using the shared storages. The agent stops and starts the node's store
// member.
//
// Invariant: at most one generation starts guests on a shared storage. Start reading with DESIGN.md.
package recovery
