// Package repo stores backups in a kopia repository: deduplicated, compressed and encrypted, in a directory, on S3 or
// on an SFTP server.
package repo
