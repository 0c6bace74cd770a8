// Package repo stores backups in a kopia repository: deduplicated, compressed and encrypted, in a directory, on S3 or
// on an SFTP server.
//
// Invariant: a backup is a complete kopia snapshot that depends on no other backup, and it is listed only after all its
// data is durable.
//
// The package does not decide what to keep or when to run maintenance. Start reading with DESIGN.md and [Open].
package repo
