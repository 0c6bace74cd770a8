package client

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

func importPath(node string, id model.VMID) string {
	return "/sauh/nodes/" + esc(node) + "/import/" + id.String()
}

// CheckImport says what would become of a guest on node that has this file.
func (c *Client) CheckImport(ctx context.Context, node string, id model.VMID, file []byte) (check api.ImportCheck, err error) {
	return check, c.post(ctx, importPath(node, id)+"/check", values("config", string(file)), &check)
}

// ImportGuest gives node a guest whose file and disks are there already.
func (c *Client) ImportGuest(ctx context.Context, node string, id model.VMID, file []byte) error {
	return c.post(ctx, importPath(node, id), values("config", string(file)), nil)
}

// ImportFirewall replaces the firewall rules of an imported guest by those of a Proxmox VE file.
func (c *Client) ImportFirewall(ctx context.Context, node string, id model.VMID, file string) error {
	return c.put(ctx, importPath(node, id)+"/firewall", values("config", file), nil)
}
