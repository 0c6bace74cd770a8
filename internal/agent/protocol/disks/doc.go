// Package disks implements the operations on a guest's disks: snapshots with and without memory, rollbacks,
// hibernation, templates, clones, resizes, moves and reassignments.
//
// It does not start guests itself, and knows no storage by its type. It does not take the guest's in-memory lock on
// this node; the caller holds it.
//
// Invariant: an operation with several steps sets `lock` in the guest's configuration first and removes it last, so a
// `lock` without a running operation tells [Service.Reconcile] what was interrupted. DESIGN.md lists what each crash
// leaves. Start reading with [Service.Snapshot].
package disks
