package ha

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// Failover serves the failover of guests from replicas.
type Failover struct {
	failovers api.Failovers
	guests    api.Guests
}

// NewFailover returns a handler that uses the given dependencies.
func NewFailover(failovers api.Failovers, guests api.Guests) *Failover {
	return &Failover{failovers: failovers, guests: guests}
}

// Routes returns the routes that h serves.
func (h *Failover) Routes() []rest.Route {
	return append([]rest.Route{
		rest.Handle("GET /sauh/failovers", func(ctx context.Context, _ *rest.Call) (any, error) {
			return rest.OrEmpty(h.failovers.Failovers(ctx))
		}),
	}, rest.ForBothKinds(rest.OnNode("POST /sauh/nodes/{node}/qemu/{vmid}/failover", h.failover,
		rest.Flag("accept-loss"), rest.Flag("node-is-off"), rest.Flag("start")))...)
}

func (h *Failover) failover(ctx context.Context, c *rest.Call) (any, error) {
	id := c.Args.VMID()
	if h.guests.Kind(id) != c.Kind {
		return nil, rest.NotFoundf("%s %d does not exist", c.Kind.Noun(), id)
	}
	return h.failovers.Failover(ctx, id, api.FailoverRequest{
		AcceptLoss: c.Args.Bool("accept-loss"), NodeIsOff: c.Args.Bool("node-is-off"), Start: c.Args.Bool("start"),
	})
}
