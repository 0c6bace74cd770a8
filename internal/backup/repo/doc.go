// Package repo stores backups in a kopia repository: deduplicated, compressed and encrypted, in a directory, on S3 or
// on an SFTP server.
package repo

import (
	_ "github.com/kopia/kopia/repo"
	_ "github.com/kopia/kopia/repo/blob/filesystem"
	_ "github.com/kopia/kopia/repo/blob/s3"
	_ "github.com/kopia/kopia/repo/blob/sftp"
	_ "github.com/kopia/kopia/snapshot/snapshotfs"
	_ "github.com/kopia/kopia/snapshot/snapshotmaintenance"
	_ "github.com/kopia/kopia/snapshot/upload"
)
