package ha

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// defaultParallel matches drain.DefaultBudget.
const defaultParallel = 3

// Drain serves the draining of a node by live migration.
type Drain struct {
	drainer api.Drainer
}

// NewDrain returns a handler that uses the given dependencies.
func NewDrain(drainer api.Drainer) *Drain {
	return &Drain{drainer: drainer}
}

// Routes returns the routes that h serves.
func (h *Drain) Routes() []rest.Route {
	return []rest.Route{
		rest.OnNode("POST /sauh/nodes/{node}/drain", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.drainer.DrainGuests(ctx, api.DrainOptions{
				Parallel: int(c.Args.Int("parallel", defaultParallel)), MemoryMiB: c.Args.Int("memory", 0),
				BandwidthMiB: c.Args.Int("bandwidth", 0),
			})
		}, rest.Integer("parallel", 1, 64), rest.Integer("memory", 1, 1<<30), rest.Integer("bandwidth", 1, 1<<20)),
	}
}
