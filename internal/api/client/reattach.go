package client

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// LeftBehind returns the configuration lines, such as CDs, that were dropped when a guest was recovered from a failed
// node, and what [Client.Reattach] would do with them.
func (c *Client) LeftBehind(ctx context.Context, node string, id model.VMID) (all []api.Reattachment, err error) {
	return all, c.get(ctx, c.sauhGuestPath(node, id)+"/reattach", nil, &all)
}

// Reattach restores the lines that [Client.LeftBehind] reports, or discards them from the report. only selects a key or
// a volume; "" selects all.
func (c *Client) Reattach(
	ctx context.Context, node string, id model.VMID, only string, discard bool,
) (all []api.Reattachment, err error) {
	params := values("only", only)
	if discard {
		params.Set("discard", "1")
	}
	return all, c.post(ctx, c.sauhGuestPath(node, id)+"/reattach", params, &all)
}
