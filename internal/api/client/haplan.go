package client

import (
	"context"
	"strings"

	"sauh.dev/sauh/internal/api"
)

// HAMaintenancePlan plans maintenance mode and a drain for nodes.
func (c *Client) HAMaintenancePlan(ctx context.Context, nodes []string) (p api.HAPlan, err error) {
	err = c.get(ctx, "/sauh/ha/what-if", values("nodes", strings.Join(nodes, ","), "maintenance", "1"), &p)
	return p, err
}

// HAFailovers returns the failover history, newest first.
func (c *Client) HAFailovers(ctx context.Context) ([]api.HAFailover, error) {
	st := api.HAStatus{Failovers: []api.HAFailover{}}
	err := c.get(ctx, "/sauh/ha/status", values("failovers", "1"), &st)
	return st.Failovers, err
}
