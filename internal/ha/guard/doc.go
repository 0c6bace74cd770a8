// Package guard enforces a node's lease. The guard is the node's self-fencing daemon: a small, separate process that
// knows until when this node may run HA-managed guests. It freezes them by that deadline, and it is the only process
// that feeds the watchdog. The package contains the process ([Main], [Run]) and its client ([Client]). A group is one
// guest's cgroup; it is protected while it is registered with the guard.
//
// The pure state machine lease.Guard makes all decisions. This package executes its actions on cgroups and the
// watchdog, and does not depend on the store, other nodes or QEMU.
//
// Invariant: whatever happens to this process, at the deadline every protected group is confirmed frozen or dead, or
// the machine has been reset. DESIGN.md has the argument. Start reading at loop.go.
package guard
