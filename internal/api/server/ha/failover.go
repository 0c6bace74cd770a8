package ha

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// Failover serves the failover of guests from replicas.
type Failover struct {
	failovers api.Failovers
}

// NewFailover returns a handler that uses the given dependencies.
func NewFailover(failovers api.Failovers) *Failover {
	return &Failover{failovers: failovers}
}

// Routes returns the routes that h serves.
func (h *Failover) Routes() []rest.Route {
	return []rest.Route{
		rest.Handle("GET /sauh/failovers", func(ctx context.Context, _ *rest.Call) (any, error) {
			return rest.OrEmpty(h.failovers.Failovers(ctx))
		}),
		rest.OnNode("POST /sauh/nodes/{node}/qemu/{vmid}/failover",
			func(ctx context.Context, c *rest.Call) (any, error) {
				return h.failovers.Failover(ctx, c.Args.VMID(), api.FailoverRequest{
					AcceptLoss: c.Args.Bool("accept-loss"), NodeIsOff: c.Args.Bool("node-is-off"), Start: c.Args.Bool("start"),
				})
			}, rest.Flag("accept-loss"), rest.Flag("node-is-off"), rest.Flag("start")),
	}
}
