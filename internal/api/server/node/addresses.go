package node

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// Addresses serves changes of a node's management and cluster addresses.
type Addresses struct{ addresses api.NodeAddresses }

// NewAddresses returns a handler that uses the given dependencies.
func NewAddresses(addresses api.NodeAddresses) *Addresses { return &Addresses{addresses: addresses} }

// Routes returns the routes that h serves.
func (h *Addresses) Routes() []rest.Route {
	return []rest.Route{
		rest.OnNode("PUT /sauh/nodes/{node}/addresses", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.addresses.ChangeAddresses(ctx, addressChange(c))
		}, rest.Text("mgmt"), rest.Text("cluster"), rest.Flag("keep-old")),
		rest.Handle("PUT /sauh/cluster/addresses", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.addresses.RecordMove(ctx, c.Args["node"], addressChange(c))
		}, rest.Required(rest.Text("node")), rest.Text("mgmt"), rest.Text("cluster")),
	}
}

func addressChange(c *rest.Call) api.AddressChange {
	return api.AddressChange{Mgmt: c.Args["mgmt"], Cluster: c.Args["cluster"], KeepOld: c.Args.Bool("keep-old")}
}
