package networks

import (
	"cmp"
	"context"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
)

const (
	maxPort     = 65535
	editNetwork = "VM.Config.Network"
)

// Forwards serves the port forwards.
type Forwards struct {
	networks api.GuestNetworks
	forwards api.PortForwards
}

// NewForwards returns a handler that uses the given dependencies.
func NewForwards(networks api.GuestNetworks, forwards api.PortForwards) *Forwards {
	return &Forwards{networks: networks, forwards: forwards}
}

// Routes returns the routes that h serves.
func (h *Forwards) Routes() []rest.Route {
	protocol, port := rest.OneOf("protocol", "tcp", "udp"), rest.Integer("port", 1, maxPort)
	return []rest.Route{
		rest.Handle("GET /sauh/sdn/forwards", h.list, rest.VMID()),
		rest.Handle("POST /sauh/sdn/forwards", h.add, rest.Required(rest.VMID()),
			rest.Required(rest.Integer("guest-port", 1, maxPort)), protocol, port, rest.Text("network"),
			rest.Text("source")),
		rest.Handle("DELETE /sauh/sdn/forwards/{protocol}/{port}", h.remove, protocol, port),
	}
}

func (h *Forwards) row(f sdn.Forward) api.PortForward {
	row := api.PortForward{
		Protocol: f.Protocol, Port: f.Port, VMID: f.VMID, GuestPort: f.GuestPort, Network: f.Network,
		Address: h.networks.ForwardAddress(f),
	}
	if f.Source.IsValid() {
		row.Source = f.Source.String()
	}
	return row
}

func guestPath(id model.VMID) string { return "/vms/" + id.String() }

func (h *Forwards) list(_ context.Context, c *rest.Call) (any, error) {
	out := []api.PortForward{}
	for _, f := range h.forwards.Forwards() {
		if (!c.Args.Has("vmid") || f.VMID == c.Args.VMID()) &&
			c.Caller.NeedAny(guestPath(f.VMID), "VM.Audit", editNetwork) == nil {
			out = append(out, h.row(f))
		}
	}
	return out, nil
}

func (h *Forwards) add(ctx context.Context, c *rest.Call) (_ any, err error) {
	f := sdn.Forward{
		Protocol: cmp.Or(c.Args["protocol"], "tcp"), Port: int(c.Args.Int("port", 0)), VMID: c.Args.VMID(),
		GuestPort: int(c.Args.Int("guest-port", 0)), Network: c.Args["network"],
	}
	if f.Port != 0 && (f.Port < sdn.FirstForwardPort || f.Port > sdn.LastForwardPort) {
		if err := c.Caller.Need("/", "Sys.Modify"); err != nil {
			return nil, model.Errorf(model.ErrForbidden, "%v; choose a port from %d to %d, or omit it", err,
				sdn.FirstForwardPort, sdn.LastForwardPort)
		}
	}
	if text := c.Args["source"]; text != "" {
		if f.Source, err = sdn.ParseSource(text); err != nil {
			return nil, rest.InvalidParam("source", "%v", err)
		}
	}
	n, err := h.networks.ForwardNetwork(f.VMID, f.Network)
	if err != nil {
		return nil, err
	}
	if err := c.Caller.Need(sdn.ACLPath(n.Zone, n.Name), use); err != nil {
		return nil, err
	}
	f.Network = n.Name
	if f, err = h.forwards.AddForward(ctx, f); err != nil {
		return nil, err
	}
	if n.Type == sdn.Simple {
		c.Warn("network %s is in a simple zone, so only the guest's current node forwards this port", n.Name)
	}
	return h.row(f), nil
}

func (h *Forwards) remove(ctx context.Context, c *rest.Call) (any, error) {
	protocol, port, all := c.Args["protocol"], int(c.Args.Int("port", 0)), h.forwards.Forwards()
	i := slices.IndexFunc(all, func(f sdn.Forward) bool { return f.Protocol == protocol && f.Port == port })
	// Report the forward as missing, because a permission error would name the guest.
	if i < 0 || c.Caller.NeedAny(guestPath(all[i].VMID), "VM.Audit", editNetwork) != nil {
		return nil, rest.NotFoundf("%s port %d is not forwarded; see 'sauh net forward list'", protocol, port)
	}
	if err := c.Caller.Need(guestPath(all[i].VMID), editNetwork); err != nil {
		return nil, err
	}
	return nil, h.forwards.RemoveForward(ctx, protocol, port)
}
