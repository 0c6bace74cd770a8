package node

import (
	"context"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/netconf"
	"sauh.dev/sauh/internal/core/nettrial"
)

// Network serves a node's network interfaces.
type Network struct {
	host    api.HostSettings
	network api.NodeNetwork
	vnets   api.GuestNetworks
}

// NewNetwork returns a handler that uses the given dependencies.
func NewNetwork(host api.HostSettings, network api.NodeNetwork, vnets api.GuestNetworks) *Network {
	return &Network{host: host, network: network, vnets: vnets}
}

// interfaceSettings are the parameters that can be set and deleted.
func interfaceSettings() []string {
	return strings.Fields("address address6 autostart bond-primary bond_mode bond_xmit_hash_policy bridge_ports " +
		"bridge_vids bridge_vlan_aware cidr cidr6 comments comments6 gateway gateway6 mtu netmask netmask6 slaves " +
		"vlan-id vlan-raw-device")
}

// Routes returns the routes that h serves.
func (h *Network) Routes() []rest.Route {
	settings := []rest.Param{rest.Required(rest.Text("type"))}
	for _, name := range interfaceSettings() {
		if name == "autostart" || name == "bridge_vlan_aware" {
			settings = append(settings, rest.Flag(name))
		} else {
			settings = append(settings, rest.Text(name))
		}
	}
	return []rest.Route{
		rest.OnNode("GET /nodes/{node}/network", h.list,
			rest.OneOf("type", "bridge", "bond", "eth", "alias", "vlan", "fabric", "OVSBridge", "OVSBond", "OVSPort",
				"OVSIntPort", "vnet", "any_bridge", "any_local_bridge", "include_sdn")),
		rest.OnNode("GET /nodes/{node}/network/{iface}", h.show),
		rest.OnNode("POST /nodes/{node}/network", h.create,
			append(slices.Clone(settings), rest.Required(rest.Text("iface")))...),
		rest.OnNode("PUT /nodes/{node}/network/{iface}", h.update,
			append(slices.Clone(settings), rest.Text("delete"))...),
		rest.OnNode("DELETE /nodes/{node}/network/{iface}", h.remove),
		rest.OnNode("PUT /nodes/{node}/network", h.apply, rest.Flag("regenerate-frr")),
		rest.OnNode("DELETE /nodes/{node}/network", func(context.Context, *rest.Call) (any, error) {
			return nil, h.network.RevertNetwork()
		}),
		rest.OnNode("GET /sauh/nodes/{node}/network", func(context.Context, *rest.Call) (any, error) {
			config, err := h.network.NetworkConfig()
			return config.NetworkStatus, err
		}),
		rest.OnNode("PUT /sauh/nodes/{node}/network", h.apply,
			rest.Integer("wait", 1, int64(nettrial.MaxWait/time.Second))),
	}
}

func (h *Network) rows(ctx context.Context) (_ []rest.Object, changes string, _ error) {
	kernel, err := h.host.Interfaces(ctx)
	if err != nil {
		return nil, "", err
	}
	config, err := h.network.NetworkConfig()
	return interfaceRows(kernel, config), config.Changes, err
}

// list shows a user without Sys.Audit only the bridges that the user's guests may use.
func (h *Network) list(ctx context.Context, c *rest.Call) (any, error) {
	rows, changes, err := h.rows(ctx)
	if err != nil {
		return nil, err
	}
	out, all := []rest.Object{}, c.Caller.Has("/nodes/"+c.Node, "Sys.Audit")
	for _, row := range rows {
		name, _ := row["iface"].(string)
		switch {
		case !hasType(row, c.Args["type"]):
		case all:
			out = append(out, row)
		case row["type"] == netconf.Bridge &&
			c.Caller.NeedAny(rest.LocalBridges+"/"+name, "SDN.Use", "SDN.Audit") == nil:
			out = append(out, rest.Object{"iface": name, "type": row["type"], "active": rest.Bit(row["active"] != nil)})
		}
	}
	out = append(out, h.vnetRows(c)...)
	if all && changes != "" {
		return rest.WithField(out, "changes", changes), nil
	}
	return out, nil
}

// vnetRows returns this node's VNets that the user may use or audit, if the request asks for them.
func (h *Network) vnetRows(c *rest.Call) (out []rest.Object) {
	if !slices.Contains([]string{"vnet", "any_bridge", "include_sdn"}, c.Args["type"]) {
		return nil
	}
	for _, n := range h.vnets.Networks() {
		i := slices.IndexFunc(n.Nodes, func(on api.NetworkNode) bool { return on.Node == c.Node })
		if i >= 0 && c.Caller.NeedAny(n.ACLPath(), "SDN.Use", "SDN.Audit") == nil {
			out = append(out, rest.Object{
				"iface": n.Name, "type": "vnet", "zone": n.Zone,
				"active": rest.Bit(n.Nodes[i].Status != api.NetworkError),
			})
		}
	}
	return out
}

func hasType(row rest.Object, want string) bool {
	switch want {
	case "", "include_sdn":
		return true
	case "any_bridge", "any_local_bridge":
		return row["type"] == netconf.Bridge
	}
	return row["type"] == want
}

func (h *Network) show(ctx context.Context, c *rest.Call) (any, error) {
	rows, _, err := h.rows(ctx)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(rows, func(row rest.Object) bool { return row["iface"] == c.Args["iface"] })
	if i < 0 {
		return nil, rest.InvalidParam("iface", "interface does not exist")
	}
	return rows[i], nil
}

// change is [netconf.Config.Create] or [netconf.Config.Update].
type change func(c *netconf.Config, h netconf.Host, name, kind string, p netconf.Params) (*netconf.Config, error)

// edit stages a change, and warns about what is valid but probably not intended.
func (h *Network) edit(ctx context.Context, c *rest.Call, apply change, p netconf.Params) error {
	return h.network.EditNetwork(ctx, func(config *netconf.Config, host netconf.Host) (*netconf.Config, error) {
		next, err := apply(config, host, c.Args["iface"], c.Args["type"], p)
		if err != nil {
			return nil, err
		}
		for _, note := range netconf.EditNotes(host, config, next, c.Args["iface"], p) {
			c.Warn("%s", note)
		}
		return next, nil
	})
}

func (h *Network) create(ctx context.Context, c *rest.Call) (any, error) {
	return nil, h.edit(ctx, c, (*netconf.Config).Create, rest.Settings(c.Args, "node", "iface", "type"))
}

func (h *Network) update(ctx context.Context, c *rest.Call) (any, error) {
	edit, err := rest.ParseEdit(c.Args, interfaceSettings(), "node", "iface", "type")
	if err != nil {
		return nil, err
	}
	for _, key := range edit.Delete {
		edit.Set[key] = ""
	}
	return nil, h.edit(ctx, c, (*netconf.Config).Update, edit.Set)
}

func (h *Network) remove(ctx context.Context, c *rest.Call) (any, error) {
	return nil, h.network.EditNetwork(ctx, func(config *netconf.Config, host netconf.Host) (*netconf.Config, error) {
		return config.Remove(host, c.Args["iface"])
	})
}

func (h *Network) apply(ctx context.Context, c *rest.Call) (any, error) {
	if c.Args.Bool("regenerate-frr") {
		return nil, rest.InvalidParam("regenerate-frr", "Sauh does not configure FRR; omit this parameter")
	}
	return h.network.ApplyNetwork(ctx, time.Duration(c.Args.Int("wait", 0))*time.Second)
}
