package node

import (
	"context"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/acmeconf"
	"sauh.dev/sauh/internal/core/pveconf"
)

// ConfigRoutes serve a node's description and its ACME options.
func ConfigRoutes(config api.NodeConfig) []rest.Route {
	keys := append(acmeconf.NodeKeys(), "description")
	params := []rest.Param{rest.Text("delete"), rest.Text("digest")}
	for _, key := range keys {
		params = append(params, rest.Text(key))
	}
	get := func(_ context.Context, c *rest.Call) (any, error) {
		options, digest, err := config.NodeConfig()
		o := rest.Object{"digest": digest}
		for _, key := range keys {
			if slices.Contains([]string{"", "all", key}, c.Args["property"]) {
				rest.SetNonEmpty(o, key, options[key])
			}
		}
		return o, err
	}
	put := func(ctx context.Context, c *rest.Call) (any, error) {
		for _, key := range pveconf.SplitList(c.Args["delete"]) {
			if !slices.Contains(keys, key) {
				return nil, rest.InvalidParam("delete",
					"'%s' is not a supported node option; only description and the ACME options are supported", key)
			}
		}
		e, err := rest.ParseEdit(c.Args, keys, "node")
		if err != nil || len(e.Set)+len(e.Delete) == 0 {
			return nil, err
		}
		return nil, config.EditNodeConfig(ctx, e)
	}
	return []rest.Route{
		rest.OnNode("GET /nodes/{node}/config", get, rest.Text("property")),
		rest.OnNode("PUT /nodes/{node}/config", put, params...),
	}
}
