package networks

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/sdn"
)

// Addresses serves the leases as Proxmox VE's built-in IPAM.
type Addresses struct {
	networks api.GuestNetworks
	leases   api.NetworkLeases
}

// NewAddresses returns a handler that uses the given dependencies.
func NewAddresses(networks api.GuestNetworks, leases api.NetworkLeases) *Addresses {
	return &Addresses{networks: networks, leases: leases}
}

// Routes returns the routes that h serves.
func (h *Addresses) Routes() []rest.Route {
	const ips = " /cluster/sdn/vnets/{vnet}/ips"
	zone, ip, mac := rest.Text("zone"), rest.Text("ip"), rest.Text("mac")
	builtin := rest.Object{"ipam": sdn.BuiltinIPAM, "type": sdn.BuiltinIPAM}
	return []rest.Route{
		rest.Handle("GET /cluster/sdn/ipams", func(_ context.Context, c *rest.Call) (any, error) {
			if c.Args.Has("type") && c.Args["type"] != sdn.BuiltinIPAM ||
				c.Caller.NeedAny("/sdn/ipams/"+sdn.BuiltinIPAM, audit, allocate) != nil {
				return []rest.Object{}, nil
			}
			return []rest.Object{builtin}, nil
		}, rest.Text("type")),
		rest.Handle("GET /cluster/sdn/ipams/{ipam}", func(_ context.Context, c *rest.Call) (any, error) {
			return builtin, checkIPAM(c)
		}),
		rest.Handle("GET /cluster/sdn/ipams/{ipam}/status", h.list),
		rest.Handle("POST"+ips, h.reserve, zone, ip, mac),
		rest.Handle("PUT"+ips, h.reserve, zone, ip, mac, rest.VMID()),
		rest.Handle("DELETE"+ips, h.release, zone, ip, mac),
	}
}

func checkIPAM(c *rest.Call) error {
	if c.Args["ipam"] != sdn.BuiltinIPAM {
		return rest.NotFoundf("sdn ipam '%s' does not exist; Sauh has only the built-in one, '%s'", c.Args["ipam"],
			sdn.BuiltinIPAM)
	}
	return nil
}

// list shows all addresses of the networks that the user administers. Elsewhere, it shows those of the guests that the
// user may audit, and with SDN.Audit also those that belong to no guest.
func (h *Addresses) list(_ context.Context, c *rest.Call) (any, error) {
	return rest.OrEmpty(slices.DeleteFunc(h.networks.Addresses(), func(a api.NetworkAddress) bool {
		switch network := sdn.ACLPath(a.Zone, a.VNet); {
		case c.Caller.Has(network, allocate):
			return false
		case a.VMID != 0:
			return !c.Caller.Has(guestPath(a.VMID), "VM.Audit")
		case a.MAC != "": // reserved for a future guest
			return !c.Caller.Has(network, audit) || !c.Caller.Has("/vms", "VM.Audit")
		default:
			return !c.Caller.Has(network, audit)
		}
	}), checkIPAM(c))
}

// lease reads the request. The permission was checked for the zone that it names, so that must be the VNet's.
func (h *Addresses) lease(c *rest.Call) (l sdn.Lease, err error) {
	n, ok := h.networks.Applied().Network(c.Args["vnet"])
	if !ok || n.Zone != c.Args["zone"] {
		return l, rest.NotFoundf("sdn vnet '%s' does not exist in zone '%s', or is not applied yet", c.Args["vnet"],
			c.Args["zone"])
	}
	l = sdn.Lease{Network: n.Name, MAC: strings.ToUpper(c.Args["mac"]), VMID: c.Args.VMID()}
	if l.Address, err = netip.ParseAddr(c.Args["ip"]); err != nil {
		return l, rest.InvalidParam("ip", "%q is not an IP address", c.Args["ip"])
	}
	return l, nil
}

func (h *Addresses) reserve(ctx context.Context, c *rest.Call) (any, error) {
	l, err := h.lease(c)
	if err != nil {
		return nil, err
	}
	return nil, h.leases.Reserve(ctx, l)
}

func (h *Addresses) release(ctx context.Context, c *rest.Call) (any, error) {
	l, err := h.lease(c)
	if err != nil {
		return nil, err
	}
	for _, a := range h.networks.Addresses() {
		if l.MAC != "" && a.VNet == l.Network && a.IP == l.Address.String() && a.MAC != l.MAC {
			return nil, rest.InvalidParam("mac", "%s does not belong to %s; check both, or omit the MAC address",
				a.IP, l.MAC)
		}
	}
	return nil, h.leases.Release(ctx, l.Network, l.Address)
}
