package client

import (
	"context"

	"sauh.dev/sauh/internal/api"
)

const clusterAddress = "/sauh/cluster/address"

// ClusterAddress describes the cluster address: the floating IP address of the web UI and the API.
func (c *Client) ClusterAddress(ctx context.Context) (st api.ClusterAddressStatus, err error) {
	return st, c.get(ctx, clusterAddress, nil, &st)
}

// SetClusterAddress sets the cluster address, and its DNS name unless that is nil.
func (c *Client) SetClusterAddress(
	ctx context.Context, address string, name *string,
) (st api.ClusterAddressStatus, err error) {
	v := values("address", address)
	if name != nil {
		v.Set("name", *name)
	}
	return st, c.put(ctx, clusterAddress, v, &st)
}

// RemoveClusterAddress removes the cluster address.
func (c *Client) RemoveClusterAddress(ctx context.Context) error {
	return c.del(ctx, clusterAddress, nil, nil)
}
