package client

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// PlanRemoval reports what the removal of a node would affect.
func (c *Client) PlanRemoval(ctx context.Context, node string) (plan api.NodeRemoval, err error) {
	return plan, c.get(ctx, "/sauh/cluster/nodes/"+esc(node)+"/removal", nil, &plan)
}

// ForceRemoveNode starts the removal of an offline node and of its guests.
func (c *Client) ForceRemoveNode(ctx context.Context, node string) (upid string, err error) {
	return upid, c.post(ctx, "/sauh/cluster/nodes/"+esc(node)+"/removal", nil, &upid)
}

// Orphans lists the guests whose node was removed.
func (c *Client) Orphans(ctx context.Context) (all []api.OrphanedGuest, err error) {
	return all, c.get(ctx, "/sauh/orphans", nil, &all)
}

// RestoreOrphan starts the restore of an orphaned guest onto a node.
func (c *Client) RestoreOrphan(
	ctx context.Context, node string, id model.VMID, r api.RestoreOrphanRequest,
) (upid string, err error) {
	v := values("accept-loss", boolParam(r.AcceptLoss), "node-is-off", boolParam(r.NodeIsOff))
	return upid, c.post(ctx, "/sauh/nodes/"+esc(node)+"/orphans/"+id.String()+"/restore", v, &upid)
}

// DiscardOrphan deletes an orphaned guest's configuration.
func (c *Client) DiscardOrphan(ctx context.Context, id model.VMID) error {
	return c.del(ctx, "/sauh/orphans/"+id.String(), nil, nil)
}

// RenewCertificate renews a node's certificate, and returns its expiry in Unix seconds.
func (c *Client) RenewCertificate(ctx context.Context, node string) (int64, error) {
	var cert struct {
		NotAfter int64 `json:"notafter"`
	}
	err := c.post(ctx, "/sauh/nodes/"+esc(node)+"/certificate/renew", nil, &cert)
	return cert.NotAfter, err
}
