package storage

import "context"

// Backup is the content type of backups. Drivers do not list them, so nothing that deletes a guest's volumes sees them.
const Backup = "backup"

// IsBackup reports whether a volume ID names a backup.
func IsBackup(volid string) bool { return hasContentType(volid, Backup) }

// BackupHolder is a Driver that has a directory for backup archives.
type BackupHolder interface {
	// BackupDir returns the directory after checking that the storage is mounted. It need not exist yet. Errors:
	// ErrUnreachable.
	BackupDir(ctx context.Context) (string, error)
}
