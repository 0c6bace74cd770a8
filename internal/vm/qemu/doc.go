// Package qemu runs a guest as a QEMU process. It builds the command line (Spec → Argv), and starts, adopts, watches
// and stops the process.
//
// It does not implement QMP (see internal/vm/qmp), access the cluster or its etcd database, or create bridges and taps.
// Nor does it decide whether a guest may run: the caller must ask the guard (the node's self-fencing daemon) before it
// starts an HA-managed guest.
//
// Invariants: Argv is pure, so a Spec describes the same VM on every node. A QEMU process is in its guest's cgroup from
// its first instruction, so freezing or killing the cgroup covers all of it. A failed Start leaves no process behind.
// DESIGN.md describes the files and the lifecycle of a process. Start reading with [Spec], [Argv] and [Start].
package qemu
