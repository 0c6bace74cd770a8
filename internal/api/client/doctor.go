package client

import (
	"context"

	"sauh.dev/sauh/internal/api"
)

// Doctor has the cluster looked at, or one node with its name, and says what is wrong. It takes a second, and up to ten where something hangs.
func (c *Client) Doctor(ctx context.Context, node string) (e api.Examination, err error) {
	return e, c.get(ctx, "/sauh/doctor", values("node", node), &e)
}
