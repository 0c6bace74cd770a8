package client

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// LeftBehind returns what recoveries of a guest have left behind, and what [Client.Reattach] would do with it.
func (c *Client) LeftBehind(ctx context.Context, node string, id model.VMID) (all []api.Reattachment, err error) {
	return all, c.get(ctx, c.ownGuestPath(node, id)+"/reattach", nil, &all)
}

// Reattach attaches what recoveries of a guest have left behind, or discards its report. only is a key, a volume or "".
func (c *Client) Reattach(
	ctx context.Context, node string, id model.VMID, only string, discard bool,
) (all []api.Reattachment, err error) {
	params := values("only", only)
	if discard {
		params.Set("discard", "1")
	}
	return all, c.post(ctx, c.ownGuestPath(node, id)+"/reattach", params, &all)
}
