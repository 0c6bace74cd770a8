package client

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

func importPath(node string, id model.VMID) string {
	return "/sauh/nodes/" + esc(node) + "/import/" + id.String()
}

// CheckImport reports the effect of importing a configuration file on node.
func (c *Client) CheckImport(
	ctx context.Context, node string, id model.VMID, file []byte,
) (check api.ImportCheck, err error) {
	return check, c.post(ctx, importPath(node, id)+"/check", values("config", string(file)), &check)
}

// ImportGuest adds a guest to node from its configuration file. Its disks must already exist.
func (c *Client) ImportGuest(ctx context.Context, node string, id model.VMID, file []byte) error {
	return c.post(ctx, importPath(node, id), values("config", string(file)), nil)
}

// ImportFirewall replaces the firewall rules of an imported guest by those of a Proxmox VE file.
func (c *Client) ImportFirewall(ctx context.Context, node string, id model.VMID, file string) error {
	return c.put(ctx, importPath(node, id)+"/firewall", values("config", file), nil)
}
