package networks

import (
	"context"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
)

// Status serves the state of zones and VNets on each node.
type Status struct {
	sdn      api.SDN
	networks api.GuestNetworks
	cluster  api.Cluster
}

// NewStatus returns a handler that uses the given dependencies.
func NewStatus(s api.SDN, networks api.GuestNetworks, cluster api.Cluster) *Status {
	return &Status{sdn: s, networks: networks, cluster: cluster}
}

// Routes returns the routes that h serves.
func (h *Status) Routes() []rest.Route {
	const zones = "/nodes/{node}/sdn/zones"
	return []rest.Route{
		rest.OnNode("GET /nodes/{node}/sdn", rest.Index("/nodes/{node}/sdn")),
		rest.OnNode("GET "+zones, func(_ context.Context, c *rest.Call) (any, error) {
			return rest.OrEmpty(h.zones(c, []string{c.Node}, func(_, zone, status string) rest.Object {
				return rest.Object{"zone": zone, "status": status}
			}))
		}),
		rest.OnNode("GET "+zones+"/{zone}", rest.Index(zones+"/{zone}")),
		rest.OnNode("GET "+zones+"/{zone}/content", h.content),
	}
}

// Resources returns the rows of type sdn for the cluster's resources.
func (h *Status) Resources(ctx context.Context, c *rest.Call) ([]rest.Object, error) {
	st, err := h.cluster.Status(ctx)
	if err != nil {
		return nil, err
	}
	var hosts []string
	for _, n := range st.Nodes {
		if !n.Witness {
			hosts = append(hosts, n.Name)
		}
	}
	return h.zones(c, hosts, func(node, zone, status string) rest.Object {
		return rest.Object{"id": "sdn/" + node + "/" + zone, "type": "sdn", "sdn": zone, "node": node, "status": status}
	})
}

// zones returns a row for each running zone that the user may audit, on each of the nodes that has it.
func (h *Status) zones(
	c *rest.Call, nodes []string, row func(node, zone, status string) rest.Object,
) (out []rest.Object, err error) {
	st, err := h.sdn.SDNState()
	if err != nil {
		return nil, err
	}
	file, err := st.Running.Sections(sdn.ZoneKind)
	states := map[[2]string]string{} // by zone and node; an error outranks the other states
	for _, n := range h.networks.Networks() {
		for _, on := range n.Nodes {
			if key := [2]string{n.Zone, on.Node}; states[key] != api.NetworkError {
				states[key] = on.Status
			}
		}
	}
	for _, zone := range file.Sections {
		list, _ := zone.Get("nodes")
		only := pveconf.SplitList(list)
		for _, node := range nodes {
			status, hasVNets := states[[2]string{zone.ID, node}]
			if !hasVNets {
				status = api.NetworkAvailable
			}
			if c.Caller.Has(sdn.ACLPath(zone.ID, ""), audit) && (len(only) == 0 || slices.Contains(only, node)) {
				out = append(out, row(node, zone.ID, status))
			}
		}
	}
	return out, err
}

func (h *Status) content(_ context.Context, c *rest.Call) (any, error) {
	st, err := h.sdn.SDNState()
	if err != nil {
		return nil, err
	}
	if _, err := st.Running.Find(sdn.ZoneKind, c.Args["zone"]); err != nil {
		return nil, err
	}
	out := []rest.Object{}
	for _, n := range h.networks.Networks() {
		for _, on := range n.Nodes {
			if n.Zone == c.Args["zone"] && on.Node == c.Node {
				row := rest.Object{"vnet": n.Name, "status": on.Status}
				rest.SetNonEmpty(row, "statusmsg", on.Message)
				out = append(out, row)
			}
		}
	}
	return out, nil
}
