package client

import (
	"context"
	"net/url"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// BulkAction starts a task that applies "start", "shutdown", "suspend" or "migrate" to the guests or, if there are
// none, to all guests for which the user has the permission. options are the action's other API parameters.
func (c *Client) BulkAction(
	ctx context.Context, action string, guests []model.VMID, options map[string]string,
) (upid string, err error) {
	v := url.Values{}
	for name, value := range options {
		v.Set(name, value)
	}
	for _, id := range guests {
		v.Add("vms", id.String())
	}
	return upid, c.post(ctx, "/cluster/bulk-action/guest/"+action, v, &upid)
}

// GuestAddresses lists the MAC and IP addresses of all guests in the cluster.
func (c *Client) GuestAddresses(ctx context.Context) (list []api.GuestAddresses, err error) {
	return list, c.get(ctx, "/sauh/guests/addresses", nil, &list)
}
