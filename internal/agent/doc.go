// Package agent is the daemon that runs on every node. This package only creates the components, starts and stops
// them, and serves the API; the components are its subpackages, and each receives its dependencies through its
// constructor.
//
// [Run] serves the local socket from the start. While the node belongs to a cluster, a [Member] runs as well. Start
// reading at wire.go, which shows what each component depends on; docs/ARCHITECTURE.md describes the packages.
//
// These invariants hold across the components:
//
//   - A guest boots only through lifecycle.Starter, which notes the epoch before it reads ownership, storages and HA
//     resources linearizably.
//   - Only the guard creates the cgroup of an HA-managed guest.
//   - A guest's operations are serialised by its lock in guest.Locks.
//   - No decision rests on the store cache unless a transaction compares the revisions again.
//   - Stopping the agent never stops a guest: the next agent adopts the running ones.
package agent
