// Package tree writes and reads the files of a container as the uncompressed tar stream of Proxmox VE's vzdump.
package tree

import (
	"context"
	"errors"
	"io"

	"sauh.dev/sauh/internal/backup"
)

// Write writes files (backup.ContainerConfig and, if present, backup.ContainerFirewall) and then t to w.
func Write(ctx context.Context, w io.Writer, t backup.Tree, files map[string][]byte) (read int64, err error) {
	return 0, errors.ErrUnsupported
}

// Files returns the configuration files at the start of the stream.
func Files(r io.Reader) (map[string][]byte, error) { return nil, errors.ErrUnsupported }

// Extract reads r to its end and creates the files in t. If t is nil, it only checks the stream.
func Extract(ctx context.Context, r io.Reader, t *backup.Tree) error { return errors.ErrUnsupported }
