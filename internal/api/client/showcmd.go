package client

import (
	"context"
	"net/http"

	"sauh.dev/sauh/internal/core/model"
)

// CommandLine returns the QEMU command for a guest's current configuration, or for that of a snapshot.
func (c *Client) CommandLine(
	ctx context.Context, node string, id model.VMID, snapshot string,
) (argv []string, err error) {
	return argv, c.do(ctx, http.MethodGet, c.sauhGuestPath(node, id)+"/showcmd", values("snapshot", snapshot), &argv)
}
