// Package restore creates and replaces guests from backups, and tests whether a backup boots. It moves no data itself:
// that is the job of a backup.Engine.
//
// Invariant: a guest is not touched before all data of its replacement is complete and verified, and whatever an
// interrupted restore has created is removed. DESIGN.md explains how.
//
// Start reading with [Service.RestoreBackup].
package restore
