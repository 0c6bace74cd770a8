package client

import (
	"bytes"
	"context"
	"net/http"
	"strings"

	"sauh.dev/sauh/internal/api"
)

// ConfigSnapshots lists the node's snapshots of the configuration, the newest first.
func (c *Client) ConfigSnapshots(ctx context.Context) (list []api.ConfigSnapshot, err error) {
	return list, c.get(ctx, "/sauh/cluster/snapshots", nil, &list)
}

// Backup returns one of the node's snapshots, or the current configuration for "".
func (c *Client) Backup(ctx context.Context, snapshot string) (b api.ConfigBackup, err error) {
	return b, c.post(ctx, "/sauh/cluster/backup", values("snapshot", snapshot), &b)
}

// PlanRecovery reports what Recover would do.
func (c *Client) PlanRecovery(ctx context.Context, survivors []string) (p api.RecoveryPlan, err error) {
	return p, c.get(ctx, "/sauh/cluster/recover", values("survivors", strings.Join(survivors, ",")), &p)
}

// Recover starts the task that makes the node the only voter of its cluster.
func (c *Client) Recover(ctx context.Context, cluster string, survivors []string) (upid string, err error) {
	params := values("clustername", cluster, "survivors", strings.Join(survivors, ","))
	return upid, c.post(ctx, "/sauh/cluster/recover", params, &upid)
}

// Restore rebuilds a cluster on the node from a backup, and returns when that is done.
func (c *Client) Restore(ctx context.Context, r api.RestoreRequest, backup []byte) (p api.RecoveryPlan, err error) {
	params := values("nodename", r.NodeName, "survivors", strings.Join(r.Survivors, ","), "dry-run",
		boolParam(r.DryRun))
	target := c.base + api.Prefix + "/sauh/cluster/restore?" + params.Encode()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, target, bytes.NewReader(backup))
	if err != nil {
		return p, err
	}
	req.Header.Set("Content-Type", "application/gzip")
	return p, c.send(req, &p)
}
