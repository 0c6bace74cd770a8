// Package disks does what concerns all disks of a guest at once: snapshots with and without its memory, the way back, sleep on a
// disk, templates and clones; and what changes one disk as a whole: its size, its storage.
//
// It does not start guests, knows no storage by its type, and takes no guest's lock: whoever calls holds it.
//
// Invariant: each operation that has several steps writes its name into the guest's file first (lock) and takes it out last, so that a
// lock which nobody works under tells [Service.Settle] what was cut short. DESIGN.md has the table of what each crash leaves. Start
// reading with [Service.Snapshot].
package disks
