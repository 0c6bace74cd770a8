package client

import (
	"context"
	"net/url"

	"sauh.dev/sauh/internal/core/rollout"
)

const clusterUpdate = "/sauh/cluster/update"

func updateParams(o rollout.UpdateOptions) url.Values {
	v := url.Values{}
	for name, set := range map[string]bool{"reboot-only": o.RebootOnly, "shutdown": o.Shutdown} {
		if set {
			v.Set(name, "1")
		}
	}
	return v
}

// RefreshPackages starts the task that updates a node's package lists.
func (c *Client) RefreshPackages(ctx context.Context, node string) (upid string, err error) {
	return upid, c.post(ctx, "/nodes/"+esc(node)+"/apt/update", nil, &upid)
}

// PlanUpdate returns what a cluster update would do.
func (c *Client) PlanUpdate(ctx context.Context, o rollout.UpdateOptions) (p rollout.UpdatePlan, err error) {
	return p, c.get(ctx, clusterUpdate+"/plan", updateParams(o), &p)
}

// LastUpdate returns the running or latest cluster update.
func (c *Client) LastUpdate(ctx context.Context) (u rollout.Update, err error) {
	return u, c.get(ctx, clusterUpdate, nil, &u)
}

// StartUpdate starts a cluster update, which continues without the client.
func (c *Client) StartUpdate(ctx context.Context, o rollout.UpdateOptions) (u rollout.Update, err error) {
	return u, c.post(ctx, clusterUpdate, updateParams(o), &u)
}

// ResumeUpdate continues a failed cluster update.
func (c *Client) ResumeUpdate(ctx context.Context, shutdown bool) (u rollout.Update, err error) {
	return u, c.post(ctx, clusterUpdate+"/resume", updateParams(rollout.UpdateOptions{Shutdown: shutdown}), &u)
}

// CancelUpdate stops a cluster update early, or abandons a failed one.
func (c *Client) CancelUpdate(ctx context.Context) (u rollout.Update, err error) {
	return u, c.del(ctx, clusterUpdate, nil, &u)
}
