package cluster

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/rollout"
)

const updatePath = " /sauh/cluster/update"

// UpdateRoutes serve the rolling update. Changes return the update.
func UpdateRoutes(updates api.ClusterUpdates) []rest.Route {
	rebootOnly, shutdown := rest.Flag("reboot-only"), rest.Flag("shutdown")
	options := func(c *rest.Call) rollout.UpdateOptions {
		return rollout.UpdateOptions{RebootOnly: c.Args.Bool(rebootOnly.Name), Shutdown: c.Args.Bool(shutdown.Name)}
	}
	result := func(err error) (any, error) { return updates.LastUpdate(), err }
	return []rest.Route{
		rest.Handle("GET"+updatePath, func(context.Context, *rest.Call) (any, error) { return result(nil) }),
		rest.Handle("GET"+updatePath+"/plan", func(ctx context.Context, c *rest.Call) (any, error) {
			return updates.PlanUpdate(ctx, options(c)), nil
		}, rebootOnly, shutdown),
		rest.Handle("POST"+updatePath, func(ctx context.Context, c *rest.Call) (any, error) {
			return result(updates.StartUpdate(ctx, options(c)))
		}, rebootOnly, shutdown),
		rest.Handle("POST"+updatePath+"/resume", func(ctx context.Context, c *rest.Call) (any, error) {
			return result(updates.ResumeUpdate(ctx, options(c).Shutdown))
		}, shutdown),
		rest.Handle("DELETE"+updatePath, func(ctx context.Context, _ *rest.Call) (any, error) {
			return result(updates.CancelUpdate(ctx))
		}),
	}
}
