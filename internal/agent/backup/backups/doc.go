// Package backups is the catalog of backups on the storages of this node. It lists, annotates and prunes them, and
// schedules the maintenance of their targets. All access to a target goes through a backup.Engine.
//
// Invariant: nothing is deleted on the basis of a cached listing, or of a retention setting that cannot be parsed. A
// backup belongs to a guest's identity, a UID that is never reused, and not to its VMID. A backup that cannot be
// assigned to a guest is never pruned. Start reading with [Catalog].
package backups
