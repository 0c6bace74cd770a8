package client

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// Replications lists all replication jobs with their state.
func (c *Client) Replications(ctx context.Context) (all []api.Replication, err error) {
	return all, c.get(ctx, "/sauh/replication", nil, &all)
}

// AddReplication creates a job. set has the keys of replication.cfg, including target.
func (c *Client) AddReplication(ctx context.Context, id string, set map[string]string) error {
	v := values("id", id, "type", "local")
	for key, value := range set {
		v.Set(key, value)
	}
	return c.post(ctx, "/cluster/replication", v, nil)
}

// SetUpReplication creates a job under a free ID; see api.ReplicationSetup. set may lack the target, and moveTo may be
// "".
func (c *Client) SetUpReplication(
	ctx context.Context, id model.VMID, moveTo string, set map[string]string,
) (job api.NewReplication, err error) {
	v := values("vmid", id.String(), "move-to", moveTo)
	for key, value := range set {
		v.Set(key, value)
	}
	return job, c.post(ctx, "/sauh/replication", v, &job)
}

// SetReplication changes a job.
func (c *Client) SetReplication(ctx context.Context, id string, e api.Edit) error {
	return c.put(ctx, "/cluster/replication/"+esc(id), editParams(e), nil)
}

// RemoveReplication removes a job; see api.Replications.
func (c *Client) RemoveReplication(ctx context.Context, id string, keep, force bool) error {
	return c.del(ctx, "/cluster/replication/"+esc(id), values("keep", boolParam(keep), "force", boolParam(force)), nil)
}

// FailOver reassigns a failed node's guest to node; see api.Failovers.
func (c *Client) FailOver(
	ctx context.Context, node string, id model.VMID, r api.FailoverRequest,
) (upid string, err error) {
	v := values("accept-loss", boolParam(r.AcceptLoss), "node-is-off", boolParam(r.NodeIsOff), "start",
		boolParam(r.Start))
	return upid, c.post(ctx, c.sauhGuestPath(node, id)+"/failover", v, &upid)
}

// Failovers lists the guests that were recovered from replicas.
func (c *Client) Failovers(ctx context.Context) (all []api.Failover, err error) {
	return all, c.get(ctx, "/sauh/failovers", nil, &all)
}

// RunReplication runs a job now. node is the guest's node.
func (c *Client) RunReplication(ctx context.Context, node, id string) (upid string, err error) {
	return upid, c.post(ctx, "/nodes/"+esc(node)+"/replication/"+esc(id)+"/schedule_now", nil, &upid)
}

// VerifyReplication compares the disks of a synchronous job with their replicas. node is the guest's node.
func (c *Client) VerifyReplication(ctx context.Context, node, id string) (upid string, err error) {
	return upid, c.post(ctx, "/sauh/nodes/"+esc(node)+"/replication/"+esc(id)+"/verify", nil, &upid)
}
