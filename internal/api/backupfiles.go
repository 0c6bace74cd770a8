package api

import (
	"context"
	"io"

	"sauh.dev/sauh/internal/backup"
)

// BackupFiles reads single files of the backups on this node's storages. Paths and errors are those of backup.Browser;
// it also returns model.ErrBusy if too many backups are being read.
type BackupFiles interface {
	Stat(ctx context.Context, volid, path string) (backup.Entry, error)
	// List continues after ctx is cancelled, so that a retry gets the result. The caller must not modify the result.
	List(ctx context.Context, volid, path string) ([]backup.Entry, error)
	Download(ctx context.Context, volid, path string, format backup.Packing, w io.Writer) error
}

// BackupFile is a row of file-restore/list.
type BackupFile struct {
	// Path is base64 on the wire. Name is only for display, because JSON replaces bytes that are not UTF-8.
	Path     []byte           `json:"filepath"`
	Name     string           `json:"text"`
	Type     backup.EntryType `json:"type"`
	Leaf     int              `json:"leaf"`
	Size     *int64           `json:"size,omitempty"`  // bytes, for a regular file
	Modified int64            `json:"mtime,omitempty"` // Unix seconds
	// FileSystem is the type of a file system. Proxmox VE does not have it.
	FileSystem string `json:"filesystem,omitempty"`
}
