package cluster

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// AddressRoutes serve the cluster address: the floating IP address of the web UI and the API.
func AddressRoutes(address api.ClusterAddress) []rest.Route {
	const path = " /sauh/cluster/address"
	return []rest.Route{
		rest.Handle("GET"+path, func(context.Context, *rest.Call) (any, error) {
			return address.ClusterAddress(), nil
		}),
		rest.Handle("PUT"+path, func(ctx context.Context, c *rest.Call) (any, error) {
			var name *string
			if c.Args.Has("name") {
				name = new(c.Args["name"])
			}
			if err := address.SetClusterAddress(ctx, c.Args["address"], name); err != nil {
				return nil, err
			}
			return address.ClusterAddress(), nil
		}, rest.Required(rest.MaxText("address", 64)), rest.MaxText("name", 254)),
		rest.Handle("DELETE"+path, func(ctx context.Context, _ *rest.Call) (any, error) {
			return nil, address.RemoveClusterAddress(ctx)
		}),
	}
}
