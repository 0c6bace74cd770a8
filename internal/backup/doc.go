// Package backup is the contract between the agent (Sauh's per-node service), which decides what to back up and to
// restore, and the code that moves the data. A [Target] stores backups: package archive keeps Proxmox VE's files in a
// directory, and package repo keeps a kopia repository. An [Engine] opens a target and a guest's disks for one
// operation; package worker does that in a separate process.
//
// Invariant: a backup is listed only when it is complete and durable, and no operation on one backup damages another,
// wherever it is interrupted.
//
// The package knows nothing of the cluster, of locks or of permissions. Start reading with [Engine].
package backup
