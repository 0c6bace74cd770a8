package client

import (
	"context"

	"sauh.dev/sauh/internal/api"
)

// Doctor diagnoses the cluster, or only node if that is not "". It takes about a second, and up to ten if a check
// hangs.
func (c *Client) Doctor(ctx context.Context, node string) (e api.Examination, err error) {
	return e, c.get(ctx, "/sauh/doctor", values("node", node), &e)
}
