package api

import (
	"cmp"
	"context"
	"errors"
	"math"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

func (s *server) guestRoutes() []route {
	return []route{
		here("GET /sauh/guests", func(ctx context.Context, c *call) (any, error) {
			all, err := s.b.Guests.List(ctx)
			return orEmpty(seenGuests(c, all), err)
		}),
		onNode("GET /nodes/{node}/qemu", s.guestList, flag("full")),
		withGuestKeys(onNode("POST /nodes/{node}/qemu", s.guestCreate, required(vmidParam()), flag("start"), text("pool"))),
		onNode("GET /nodes/{node}/qemu/{vmid}", s.index("/nodes/{node}/qemu/{vmid}")),
		onNode("DELETE /nodes/{node}/qemu/{vmid}", s.guestDestroy, flag("purge"), flag("destroy-unreferenced-disks")),
		onNode("GET /nodes/{node}/qemu/{vmid}/status/current", s.guestStatus),
		s.migrateRoute(),
		s.consoleRoute(),
		always(onNode("POST /nodes/{node}/qemu/{vmid}/vncproxy", s.vncProxy, flag("websocket"), flag("generate-password"))),
		always(onNode("POST /nodes/{node}/qemu/{vmid}/termproxy", s.termProxy, oneOf("serial", guestPorts()[1:]...))),
		s.vncWebsocketRoute(),
	}
}

// orEmpty turns a nil slice into one that prints as [].
func orEmpty[T any](list []T, err error) (any, error) {
	if list == nil {
		list = []T{}
	}
	return list, err
}

// noConfig is the text by which clients know that a guest is not there (any more).
func noConfig(node string, id model.VMID) error {
	return notFoundf("Configuration file '%s' does not exist", model.GuestConfigPath(node, id))
}

// owned checks that the guest is this node's, so that a guest that moved away is
// reported the same way as one that never was.
func (s *server) owned(ctx context.Context, c *call) (model.VMID, error) {
	id := c.args.vmid()
	owner, err := s.b.Guests.Owner(ctx, id)
	if errors.Is(err, model.ErrNotFound) {
		return id, noConfig(c.node, id)
	}
	if err != nil {
		return id, err
	}
	if s.b.Peers != nil && owner != s.b.Peers.LocalNode() {
		return id, noConfig(c.node, id)
	}
	return id, nil
}

func (s *server) guestList(ctx context.Context, c *call) (any, error) {
	guests, err := s.b.Guests.ListLocal(ctx)
	if err != nil {
		return nil, err
	}
	out := []obj{}
	for _, g := range seenGuests(c, guests) {
		out = append(out, guestRow(g))
	}
	return out, nil
}

// guestRow is what all lists say of a guest. Clients expect the figures of one that does not run too, and of the words those alone that
// there are.
func guestRow(g model.Guest) obj {
	o := obj{
		"vmid": g.VMID, "status": g.Status, "cpus": g.CPUs, "maxmem": g.MemoryMiB << 20, "uptime": g.Uptime,
		"cpu": share(g.Use.CPU, g.CPUs), "mem": min(g.Use.Memory, g.MemoryMiB<<20), "disk": 0, "maxdisk": g.DiskSize,
		"diskread": g.Use.DiskRead, "diskwrite": g.Use.DiskWrite, "netin": g.Use.NetIn, "netout": g.Use.NetOut,
	}
	for key, v := range map[string]string{
		"name": shownName(g), "qmpstatus": g.QMPStatus, "lock": g.Lock, "hastate": g.HA, "reason": g.Reason, "tags": g.Tags, "running-machine": g.Machine, "running-qemu": g.QEMU,
	} {
		if v != "" {
			o[key] = v
		}
	}
	if g.Status == "stopped" {
		o["qmpstatus"] = "stopped"
	}
	if g.PID != 0 {
		o["pid"], o["memhost"] = g.PID, g.Use.Memory
	}
	if g.BalloonMiB != 0 {
		o["balloon"] = g.BalloonMiB << 20
	}
	if g.Template {
		o["template"] = 1
	}
	if g.Frozen { // by the guard: Sauh's own key
		o["frozen"] = 1
	}
	return o
}

// shownName is what a guest is called wherever its state is told: one without a name by its number, as in Proxmox VE.
func shownName(g model.Guest) string { return cmp.Or(g.Name, "VM "+g.VMID.String()) }

// share is the part of a guest's processors that is in use, 0 to 1 and now and then a little more.
func share(used float64, processors int) float64 {
	return math.Round(used/float64(max(processors, 1))*1e4) / 1e4
}

func (s *server) guestCreate(ctx context.Context, c *call) (any, error) {
	id := c.args.vmid()
	if owner, err := s.b.Guests.Owner(ctx, id); err == nil {
		return nil, model.Errorf(model.ErrExists, "unable to create VM %d - VM %d already exists on node '%s'", id, id, owner)
	}
	if err := s.poolThere(c); err != nil {
		return nil, err
	}
	if err := s.nothingLeft(ctx, c, id); err != nil {
		return nil, err
	}
	params := map[string]string{}
	for k, v := range c.args {
		if pveconf.Settable(k) {
			params[k] = v
		}
	}
	return s.b.Guests.Create(ctx, CreateGuestRequest{VMID: id, Params: params, Start: c.args.bool("start"), Pool: c.args["pool"]})
}

func (s *server) guestDestroy(ctx context.Context, c *call) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	return s.b.Guests.Destroy(ctx, id, DestroyRequest{Purge: c.args.bool("purge"), Lost: c.args.bool("destroy-unreferenced-disks")})
}

func (s *server) guestStatus(ctx context.Context, c *call) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	g, err := s.b.Guests.Get(ctx, id)
	if err != nil {
		return nil, err
	}
	o := guestRow(g)
	delete(o, "hastate")
	if g.Agent {
		o["agent"] = 1
	}
	ha := obj{"managed": 0}
	r, err := s.haResource(ctx, id.SID())
	switch {
	case err == nil:
		ha = obj{"managed": 1, "state": r.State}
	case !errors.Is(err, model.ErrNotFound):
		return nil, err
	}
	o["ha"] = ha
	return o, nil
}
