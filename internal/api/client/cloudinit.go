package client

import (
	"context"

	"sauh.dev/sauh/internal/core/cloudinit"
	"sauh.dev/sauh/internal/core/model"
)

// CloudInitRows compares a guest's cloud-init drive with its configuration.
func (c *Client) CloudInitRows(ctx context.Context, node string, id model.VMID) ([]cloudinit.Row, error) {
	var raw []struct {
		Key     string `json:"key"`
		Value   string `json:"value"`
		Pending string `json:"pending"`
		Delete  int    `json:"delete"`
	}
	err := c.get(ctx, c.guestPath(node, id)+"/cloudinit", nil, &raw)
	rows := make([]cloudinit.Row, len(raw))
	for i, r := range raw {
		rows[i] = cloudinit.Row{Key: r.Key, Value: r.Value, Pending: r.Pending, Delete: r.Delete == 1}
	}
	return rows, err
}

// CloudInitText returns a guest's generated "user", "network" or "meta" data.
func (c *Client) CloudInitText(ctx context.Context, node string, id model.VMID, kind string) (text string, err error) {
	return text, c.get(ctx, c.guestPath(node, id)+"/cloudinit/dump", values("type", kind), &text)
}
