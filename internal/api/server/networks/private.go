package networks

import (
	"context"
	"net/netip"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/sdn"
)

// Private lists the applied networks, and creates or deletes one in a single step.
type Private struct{ networks api.GuestNetworks }

// NewPrivate returns a handler that uses the given dependencies.
func NewPrivate(networks api.GuestNetworks) *Private { return &Private{networks: networks} }

// Routes returns the routes that h serves.
func (h *Private) Routes() []rest.Route {
	return []rest.Route{
		rest.Handle("GET /sauh/sdn/networks", func(_ context.Context, c *rest.Call) (any, error) {
			return rest.OrEmpty(slices.DeleteFunc(h.networks.Networks(), func(n api.GuestNetwork) bool {
				return c.Caller.NeedAny(n.ACLPath(), use, audit, allocate) != nil
			}), nil)
		}),
		rest.Handle("POST /sauh/sdn/networks", h.create,
			rest.Required(rest.Text("name")), rest.Text("subnet"), rest.Flag("nat")),
		rest.Handle("DELETE /sauh/sdn/networks/{name}", h.remove),
	}
}

func (h *Private) create(ctx context.Context, c *rest.Call) (_ any, err error) {
	r := api.NetworkRequest{Name: c.Args["name"], NoNAT: c.Args["nat"] == "0"}
	if text := c.Args["subnet"]; text != "" {
		if r.Subnet, err = netip.ParsePrefix(text); err != nil {
			return nil, rest.InvalidParam("subnet", "%q is not a subnet, such as 10.100.0.0/24", text)
		}
	}
	created, err := h.networks.CreateNetwork(ctx, r)
	if err != nil {
		return nil, err
	}
	h.networks.AwaitNetworks(ctx)
	for _, n := range h.networks.Networks() {
		if n.Name == created.Name {
			created = n
		}
	}
	for _, on := range created.Nodes {
		if on.Message != "" {
			c.Warn("network %s does not work on %s: %s", created.Name, on.Node, on.Message)
		}
	}
	return created, nil
}

func (h *Private) remove(ctx context.Context, c *rest.Call) (any, error) {
	n, ok := h.networks.Applied().Network(c.Args["name"])
	if !ok {
		return nil, sdn.NoNetwork(c.Args["name"])
	}
	if err := c.Caller.Need(sdn.ACLPath(n.Zone, ""), allocate); err != nil {
		return nil, err
	}
	if err := h.networks.DeleteNetwork(ctx, n.Name); err != nil {
		return nil, err
	}
	h.networks.AwaitNetworks(ctx)
	return nil, nil
}
