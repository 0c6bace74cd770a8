package demo

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/provision"
)

// startNFS has the leader of the store serve, since that is not the node that loses its power.
func (c *comparison) startNFS(ctx context.Context) error {
	if err := errors.Join(needs("ganesha.nfsd", "nfs-ganesha-vfs"), needs("rpcbind", "rpcbind")); err != nil {
		return err
	}
	roles, err := c.cast(ctx)
	if err != nil {
		return err
	}
	c.server = roles.leader
	if _, err := c.output(ctx, c.server, "sh", "-c", provision.NFSScript); err != nil {
		return fmt.Errorf("serve NFS: %w", err)
	}
	address := lab.ClusterAddress(slices.Index(c.run.Nodes, c.server) + 1)
	_, err = c.output(ctx, c.home, "sauh", "storage", "add", "nfs", "vms", "--server", address, "--export", provision.NFSExport, "--client", "qemu")
	return err
}
