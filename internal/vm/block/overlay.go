package block

import (
	"context"
	"os"
	"path/filepath"
	"strconv"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qmp"
)

// AddOverlay creates a read-only node with the content of another one. A node below a FUSE export can be exported over
// NBD only like that, because NBD forbids resizing and FUSE holds that permission. dir is a private directory in which
// the process may open files.
func (m Monitor) AddOverlay(ctx context.Context, name, below, dir string) error {
	ctx, cancel := qmp.CommandContext(ctx, commandTimeout)
	defer cancel()
	size, err := m.Size(ctx, below)
	if err != nil {
		return err
	}
	file := filepath.Join(dir, name)
	defer os.Remove(file) //nolint:errcheck // the process keeps it open, and the directory is temporary
	if _, err := sys.Output(ctx, "qemu-img", "create", "-q", "-f", "qcow2", file,
		strconv.FormatInt(size, 10)); err != nil {
		return err
	}
	return m.AddNode(ctx, map[string]any{
		"driver": "qcow2", "node-name": name, "read-only": true, "backing": below,
		"file": map[string]string{"driver": "file", "filename": file},
	})
}
