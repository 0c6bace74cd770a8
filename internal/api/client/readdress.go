package client

import (
	"context"

	"sauh.dev/sauh/internal/api"
)

// ChangeAddresses switches a node to new addresses. Its record in the cluster is updated when its agent (the per-node
// daemon) has restarted.
func (c *Client) ChangeAddresses(
	ctx context.Context, node string, r api.AddressChange,
) (out api.AddressResult, err error) {
	params := values("mgmt", r.Mgmt, "cluster", r.Cluster, "keep-old", boolParam(r.KeepOld))
	err = c.put(ctx, "/sauh/nodes/"+esc(node)+"/addresses", params, &out)
	return out, err
}

// RecordMove reports the new addresses of a node that is unreachable at its old ones.
func (c *Client) RecordMove(ctx context.Context, node string, r api.AddressChange) (out api.AddressResult, err error) {
	err = c.put(ctx, "/sauh/cluster/addresses", values("node", node, "mgmt", r.Mgmt, "cluster", r.Cluster), &out)
	return out, err
}
