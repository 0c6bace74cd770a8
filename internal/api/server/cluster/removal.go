package cluster

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// Removal serves the forced removal of a node, and the guests that this leaves without a node (orphans).
type Removal struct{ removal api.Removal }

// NewRemoval returns a handler that uses the given dependencies.
func NewRemoval(removal api.Removal) *Removal { return &Removal{removal: removal} }

// Routes returns the routes that h serves.
func (h *Removal) Routes() []rest.Route {
	return []rest.Route{
		rest.Handle("GET /sauh/cluster/nodes/{node}/removal", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.removal.PlanRemoval(ctx, c.Args["node"])
		}),
		rest.Handle("POST /sauh/cluster/nodes/{node}/removal", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.removal.ForceRemove(ctx, c.Args["node"])
		}),
		rest.Handle("GET /sauh/orphans", func(ctx context.Context, _ *rest.Call) (any, error) {
			return rest.OrEmpty(h.removal.Orphans(ctx))
		}),
		rest.Handle("DELETE /sauh/orphans/{vmid}", func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.removal.DiscardOrphan(ctx, c.Args.VMID())
		}),
		rest.OnNode("POST /sauh/nodes/{node}/orphans/{vmid}/restore", func(
			ctx context.Context, c *rest.Call,
		) (any, error) {
			return h.removal.RestoreOrphan(ctx, c.Args.VMID(), api.RestoreOrphanRequest{
				AcceptLoss: c.Args.Bool("accept-loss"), NodeIsOff: c.Args.Bool("node-is-off"),
			})
		}, rest.Flag("accept-loss"), rest.Flag("node-is-off")),
	}
}
