package dir

import (
	"context"
	"os"
	"path/filepath"

	"sauh.dev/sauh/internal/storage"
)

// BackupDir implements storage.BackupHolder.
func (d *Driver) BackupDir(ctx context.Context) (string, error) {
	return d.call(ctx, "BackupDir", func() (string, error) {
		dump := d.layout.ContentDir(storage.Backup)
		_ = os.MkdirAll(filepath.Dir(dump), 0o755) // a read-only storage can still be listed
		return dump, nil
	})
}
