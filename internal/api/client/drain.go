package client

import (
	"context"
	"strconv"

	"sauh.dev/sauh/internal/api"
)

// DrainNode starts a task that live-migrates all running guests off a node.
func (c *Client) DrainNode(ctx context.Context, node string, o api.DrainOptions) (upid string, err error) {
	v := values("parallel", strconv.Itoa(o.Parallel))
	if o.MemoryMiB != 0 {
		v.Set("memory", strconv.FormatInt(o.MemoryMiB, 10))
	}
	if o.BandwidthMiB != 0 {
		v.Set("bandwidth", strconv.FormatInt(o.BandwidthMiB, 10))
	}
	err = c.post(ctx, "/sauh/nodes/"+esc(node)+"/drain", v, &upid)
	return upid, err
}
