package node

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/pveconf"
)

// diskTimeout allows for a disk that has to spin up.
const diskTimeout = time.Minute

// Disks serves a node's physical disks and the pools on them.
type Disks struct{ disks api.NodeDisks }

// NewDisks returns a handler that uses the given dependencies.
func NewDisks(disks api.NodeDisks) *Disks { return &Disks{disks: disks} }

// Routes returns the routes that h serves.
func (h *Disks) Routes() []rest.Route {
	const at = "/nodes/{node}/disks"
	disk, device := rest.Required(rest.Text("disk")), rest.Required(rest.Text("device"))
	name, add := rest.Required(rest.Text("name")), rest.Flag("add_storage")
	config, wipe := rest.Flag("cleanup-config"), rest.Flag("cleanup-disks")
	routes := []rest.Route{
		rest.OnNode("GET "+at, rest.Index(at)),
		rest.OnNode("GET "+at+"/smart", h.health, disk, rest.Flag("healthonly")),
		rest.OnNode("PUT "+at+"/wipedisk", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.disks.WipeDisk(ctx, c.Args["disk"])
		}, disk),
		rest.OnNode("POST "+at+"/initgpt", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.disks.InitGPT(ctx, c.Args["disk"], c.Args["uuid"])
		}, disk, rest.Text("uuid")),

		rest.OnNode("GET "+at+"/zfs", listOf(h.disks, api.NodeDisks.ZFSPools)),
		rest.OnNode("GET "+at+"/zfs/{name}", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.disks.ZFSStatus(ctx, c.Args["name"])
		}),
		rest.OnNode("POST "+at+"/zfs", h.create(api.PoolZFS), name, add, rest.Required(rest.Text("devices")),
			rest.Required(rest.OneOf("raidlevel", "single", "mirror", "raid10", "raidz", "raidz2", "raidz3", "draid",
				"draid2", "draid3")),
			rest.Integer("ashift", 9, 16), rest.OneOf("compression", "on", "off", "gzip", "lz4", "lzjb", "zle", "zstd"),
			rest.Text("draid-config")),
		rest.OnNode("DELETE "+at+"/zfs/{name}", h.destroy(api.PoolZFS), config, wipe),

		rest.OnNode("GET "+at+"/lvm", h.volumeGroups),
		rest.OnNode("POST "+at+"/lvm", h.create(api.PoolLVM), name, device, add),
		rest.OnNode("DELETE "+at+"/lvm/{name}", h.destroy(api.PoolLVM), config, wipe),

		rest.OnNode("GET "+at+"/lvmthin", listOf(h.disks, api.NodeDisks.ThinPools)),
		rest.OnNode("POST "+at+"/lvmthin", h.create(api.PoolLVMThin), name, device, add),
		rest.OnNode("DELETE "+at+"/lvmthin/{name}", h.destroy(api.PoolLVMThin), config, wipe,
			rest.Required(rest.Text("volume-group"))),

		rest.OnNode("GET "+at+"/directory", listOf(h.disks, api.NodeDisks.Directories)),
		rest.OnNode("POST "+at+"/directory", h.create(api.PoolDirectory), name, device, add,
			rest.OneOf("filesystem", "ext4", "xfs")),
		rest.OnNode("DELETE "+at+"/directory/{name}", h.destroy(api.PoolDirectory), config, wipe),
	}
	routes = append(routes, h.scanRoutes()...)
	for i := range routes {
		routes[i] = rest.WithTimeout(diskTimeout, routes[i])
	}
	return routes
}

// listOf takes the method separately from its receiver, which is nil on a node that is not a cluster member.
func listOf[T any](disks api.NodeDisks, list func(api.NodeDisks, context.Context) ([]T, error)) rest.Handler {
	return func(ctx context.Context, _ *rest.Call) (any, error) { return rest.OrEmpty(list(disks, ctx)) }
}

func (h *Disks) health(ctx context.Context, c *rest.Call) (any, error) {
	report, err := h.disks.DiskHealth(ctx, c.Args["disk"])
	if c.Args.Bool("healthonly") {
		report = api.DiskHealth{Health: report.Health}
	}
	return report, err
}

func (h *Disks) volumeGroups(ctx context.Context, _ *rest.Call) (any, error) {
	groups, err := h.disks.VolumeGroups(ctx)
	rows := []rest.Object{}
	for _, g := range groups {
		devices := []rest.Object{}
		for _, d := range g.Devices {
			devices = append(devices, rest.Object{"name": d.Name, "size": d.Size, "free": d.Free, "leaf": 1})
		}
		rows = append(rows, rest.Object{
			"name": g.Name, "size": g.Size, "free": g.Free, "lvcount": g.Volumes, "leaf": 0, "children": devices,
		})
	}
	return rest.Object{"leaf": 0, "children": rows}, err
}

// mayChangeStorages checks the further privilege that a request needs if the flag is set.
func mayChangeStorages(c *rest.Call, flag string) error {
	if !c.Args.Bool(flag) {
		return nil
	}
	return c.Caller.Need("/storage", "Datastore.Allocate")
}

func (h *Disks) create(kind api.DiskPoolKind) rest.Handler {
	return func(ctx context.Context, c *rest.Call) (any, error) {
		if err := mayChangeStorages(c, "add_storage"); err != nil {
			return nil, err
		}
		devices := []string{c.Args["device"]}
		if kind == api.PoolZFS {
			devices = pveconf.SplitList(c.Args["devices"])
		}
		return h.disks.CreateDiskPool(ctx, api.NewDiskPool{
			Kind: kind, Name: c.Args["name"], Devices: devices, AddStorage: c.Args.Bool("add_storage"),
			RAIDLevel: c.Args["raidlevel"], Ashift: int(c.Args.Int("ashift", 0)), Compression: c.Args["compression"],
			DRAID: c.Args["draid-config"], Filesystem: c.Args["filesystem"],
		})
	}
}

func (h *Disks) destroy(kind api.DiskPoolKind) rest.Handler {
	return func(ctx context.Context, c *rest.Call) (any, error) {
		if err := mayChangeStorages(c, "cleanup-config"); err != nil {
			return nil, err
		}
		return h.disks.DestroyDiskPool(ctx, api.DiskPoolRemoval{
			Kind: kind, Name: c.Args["name"], Group: c.Args["volume-group"],
			CleanupConfig: c.Args.Bool("cleanup-config"), CleanupDisks: c.Args.Bool("cleanup-disks"),
		})
	}
}
