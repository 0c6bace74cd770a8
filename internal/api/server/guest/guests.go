package guest

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/server/render"
	"sauh.dev/sauh/internal/core/model"
)

// Lifecycle serves the listing, creation, migration and destruction of guests.
type Lifecycle struct {
	guests     api.Guests
	accounts   api.Access
	storages   api.Storages
	checkOwner rest.OwnerCheck
	findHA     func(ctx context.Context, sid string) (api.HAResource, error)
	restores   *Restore
}

// NewLifecycle returns the lifecycle handler. findHA returns a guest's HA resource, or model.ErrNotFound.
func NewLifecycle(
	guests api.Guests,
	accounts api.Access,
	storages api.Storages,
	checkOwner rest.OwnerCheck,
	findHA func(ctx context.Context, sid string) (api.HAResource, error),
	restores *Restore,
) *Lifecycle {
	return &Lifecycle{guests, accounts, storages, checkOwner, findHA, restores}
}

// Routes returns the routes that h serves.
func (h *Lifecycle) Routes() []rest.Route {
	destroy := rest.OnNode("DELETE /nodes/{node}/qemu/{vmid}", h.guestDestroy, rest.Flag("purge"),
		rest.Flag("destroy-unreferenced-disks"), rest.Flag("skiplock"))
	return append([]rest.Route{
		rest.Handle("GET /sauh/guests", func(ctx context.Context, c *rest.Call) (any, error) {
			all, err := h.guests.List(ctx)
			return rest.OrEmpty(render.VisibleGuests(c, all), err)
		}),
		rest.OnNode("GET /nodes/{node}/qemu", h.guestList, rest.Flag("full")),
		rest.WithTimeout(openBackupTimeout, rest.WithGuestKeys(rest.OnNode("POST /nodes/{node}/qemu", h.guestCreate,
			rest.Required(rest.VMID()), rest.Flag("start"), rest.Text("pool"), rest.Flag("ha-managed"),
			rest.Text("archive"), rest.Flag("force"), rest.Flag("unique"), rest.Text("storage"), rest.Count("bwlimit"),
			rest.Text("import-working-storage"), rest.Flag("live-restore"), rest.Flag("guest-only")))),
		rest.OnNode("GET /nodes/{node}/qemu/{vmid}", rest.Index("/nodes/{node}/qemu/{vmid}")),
		destroy,
		h.migrateRoute(),

		rest.OnNode("GET /nodes/{node}/lxc", h.guestList),
		h.containerCreateRoute(),
		rest.OnNode("GET /nodes/{node}/lxc/{vmid}", rest.Index("/nodes/{node}/lxc/{vmid}")),
		rest.ForContainers(destroy, rest.Flag("force")),
		h.containerMigrateRoute(),
	}, rest.ForBothKinds(rest.OnNode("GET /nodes/{node}/qemu/{vmid}/status/current", h.guestStatus))...)
}

func (h *Lifecycle) guestList(ctx context.Context, c *rest.Call) (any, error) {
	guests, err := h.guests.ListLocal(ctx)
	if err != nil {
		return nil, err
	}
	out := []rest.Object{}
	for _, g := range render.VisibleGuests(c, guests) {
		if g.Kind() == c.Kind {
			out = append(out, guestRow(g))
		}
	}
	return out, nil
}

// guestRow returns a guest's row for all lists. Clients expect the numbers even for a stopped guest, and the strings
// only if they are set.
func guestRow(g model.Guest) rest.Object {
	o := rest.Object{
		"vmid": g.VMID, "status": g.Status, "cpus": g.CPUs, "maxmem": g.MemoryMiB << 20, "uptime": g.Uptime,
		"cpu": render.CPUShare(g.Use.CPU, g.CPUs), "mem": min(g.Use.Memory, g.MemoryMiB<<20), "disk": 0,
		"maxdisk": g.DiskSize, "memhost": 0,
		"diskread": g.Use.DiskRead, "diskwrite": g.Use.DiskWrite, "netin": g.Use.NetIn, "netout": g.Use.NetOut,
	}
	for key, v := range map[string]string{
		"name": render.GuestName(g), "qmpstatus": g.QMPStatus, "lock": g.Lock, "hastate": g.HA, "reason": g.Reason,
		"tags": g.Tags, "running-machine": g.Machine, "running-qemu": g.QEMU,
		"moving-to": g.MovingTo, "unenforced-limits": g.Unenforced,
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
	if g.BalloonMinMiB != 0 {
		o["balloon_min"], o["shares"] = g.BalloonMinMiB<<20, g.Shares
	}
	if g.Serial {
		o["serial"] = 1
	}
	if g.Template {
		o["template"] = 1
	}
	if g.Frozen { // by the guard (the node's self-fencing daemon); a Sauh extension
		o["frozen"] = 1
	}
	if g.Kind() == model.CT {
		o["type"], o["disk"], o["swap"], o["maxswap"] = g.Kind().Type(), g.Use.Disk, g.Use.Swap, g.SwapMiB<<20
	}
	return o
}

func (h *Lifecycle) guestCreate(ctx context.Context, c *rest.Call) (any, error) {
	if isRestore(c) {
		if c.Args.Bool("live-restore") {
			c.Warn("live-restore has no effect: the guest can start only after all data is verified; use start")
		}
		if c.Args.Has("import-working-storage") {
			c.Warn("import-working-storage has no effect: backups are restored without being extracted")
		}
		return h.restores.restore(ctx, c, c.Args["archive"], nil)
	}
	for _, name := range []string{"force", "unique", "guest-only"} {
		if c.Args.Has(name) {
			return nil, rest.InvalidParam("archive", "missing property - '%s' requires this property", name)
		}
	}
	for _, o := range [][2]string{
		{"storage", "each disk names its own storage"},
		{"bwlimit", "it applies only to restoring a backup"},
		{"import-working-storage", "appliances are imported without being extracted"},
	} {
		if c.Args.Has(o[0]) {
			c.Warn("%s has no effect: %s", o[0], o[1])
		}
	}
	if c.Args.Bool("live-restore") {
		c.Warn("live-restore has no effect: the guest can start only after its disks have been imported; use start")
	}
	return h.create(ctx, c, nil)
}

// create starts the creation of a VM or, with a source, of a container.
func (h *Lifecycle) create(ctx context.Context, c *rest.Call, source *api.ContainerSource) (any, error) {
	id := c.Args.VMID()
	if owner, err := h.guests.Owner(ctx, id); err == nil {
		return nil, model.Errorf(model.ErrExists, "unable to create %s %d - %s %d already exists on node '%s'",
			c.Kind.Noun(), id, h.guests.Kind(id).Noun(), id, owner)
	}
	if err := checkPoolExists(h.accounts, c); err != nil {
		return nil, err
	}
	if err := checkNoLeftovers(ctx, h.guests, h.storages, c, id); err != nil {
		return nil, leftoverError{err}
	}
	params := settingsOf(c)
	if source != nil {
		completeContainer(params, c.Args)
	}
	if err := mayAttach(ctx, h.guests, c, params); err != nil {
		return nil, err
	}
	return h.begin(ctx, api.CreateGuestRequest{
		VMID: id, Params: params, Start: c.Args.Bool("start"),
		Pool: c.Args["pool"], HAManaged: c.Args.Bool("ha-managed"), Container: source, Format: c.Args["format"],
	})
}

func (h *Lifecycle) guestDestroy(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	return h.guests.Destroy(ctx, id, api.DestroyRequest{
		Purge:        c.Args.Bool("purge"),
		Unreferenced: c.Args.Bool("destroy-unreferenced-disks"),
		Force:        c.Args.Bool("force"),

		SkipLock: c.Args.Bool("skiplock"),
	})
}

func (h *Lifecycle) guestStatus(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	g, err := h.guests.Get(ctx, id)
	if err != nil {
		return nil, err
	}
	o := guestRow(g)
	delete(o, "hastate")
	if g.Agent {
		o["agent"] = 1
	}
	if g.SPICE {
		o["spice"] = 1
	}
	ha := rest.Object{"managed": 0}
	r, err := h.findHA(ctx, c.Kind.SID(id))
	switch {
	case err == nil:
		ha = rest.Object{"managed": 1, "state": r.State}
	case !errors.Is(err, model.ErrNotFound):
		return nil, err
	}
	o["ha"] = ha
	return o, nil
}
