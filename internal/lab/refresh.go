package lab

import (
	"context"
	"fmt"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
)

// RefreshRoot makes a running node see the files that were installed in its underlying root file system since the node
// booted. Its overlays cache lookups, including those of files that did not exist; a remount drops that cache.
func (r *Lab) RefreshRoot(ctx context.Context, node string) error {
	_, err := r.call(ctx, request{Op: "refresh", Node: node})
	return err
}

func (n *node) refreshRoot(ctx context.Context) error {
	files, err := n.openNamespaces(ctx)
	if err != nil {
		return err
	}
	defer sys.CloseAll(files)
	return sys.InNamespaces(files[:len(files)-1], func() error {
		for _, layer := range n.supervisor.layers {
			var fs unix.Statfs_t
			if unix.Statfs(layer, &fs) != nil || fs.Type != unix.OVERLAYFS_SUPER_MAGIC {
				continue // covered by one of the node's own mounts
			}
			if err := unix.Mount("", layer, "", unix.MS_REMOUNT, ""); err != nil {
				return fmt.Errorf("remount %s in %s: %w", layer, n.name, err)
			}
		}
		return nil
	})
}
