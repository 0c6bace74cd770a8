package client

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// GuestReferences lists the settings of the cluster that refer to a guest.
func (c *Client) GuestReferences(ctx context.Context, id model.VMID) (all []api.GuestReference, err error) {
	err = c.get(ctx, "/sauh/guests/"+id.String()+"/references", nil, &all)
	return all, err
}
