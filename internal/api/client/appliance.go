package client

import (
	"context"
	"strings"

	"sauh.dev/sauh/internal/api"
)

// ImportMetadata describes the guest in an OVA or OVF volume, such as "nas:import/appliance.ova".
func (c *Client) ImportMetadata(ctx context.Context, node, volid string) (meta api.ImportMetadata, err error) {
	name, _, _ := strings.Cut(volid, ":")
	err = c.get(ctx, "/nodes/"+esc(node)+"/storage/"+esc(name)+"/import-metadata", values("volume", volid), &meta)
	return meta, err
}
