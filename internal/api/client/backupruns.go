package client

import (
	"context"
	"net/url"
)

// StartBackup starts a backup run on a node. params are those of vzdump.
func (c *Client) StartBackup(ctx context.Context, node string, params map[string]string) (upid string, err error) {
	return upid, c.post(ctx, "/nodes/"+url.PathEscape(node)+"/vzdump", backupForm(params), &upid)
}
