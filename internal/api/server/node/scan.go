package node

import (
	"context"

	"sauh.dev/sauh/internal/api/rest"
)

// scanRoutes list what a new storage could use.
func (h *Disks) scanRoutes() []rest.Route {
	const at = "/nodes/{node}/scan"
	return []rest.Route{
		rest.OnNode("GET "+at, func(context.Context, *rest.Call) (any, error) {
			return namedRows("method", []string{"lvm", "lvmthin", "nfs", "zfs"}), nil
		}),
		rest.OnNode("GET "+at+"/zfs", func(ctx context.Context, _ *rest.Call) (any, error) {
			names, err := h.disks.ZFSDatasets(ctx)
			return namedRows("pool", names), err
		}),
		rest.OnNode("GET "+at+"/lvm", h.scanGroups),
		rest.OnNode("GET "+at+"/lvmthin", h.scanThinPools, rest.Required(rest.Text("vg"))),
		rest.OnNode("GET "+at+"/nfs", func(ctx context.Context, c *rest.Call) (any, error) {
			return rest.OrEmpty(h.disks.NFSExports(ctx, c.Args["server"]))
		}, rest.Required(rest.Text("server"))),
	}
}

func (h *Disks) scanGroups(ctx context.Context, _ *rest.Call) (any, error) {
	groups, err := h.disks.VolumeGroups(ctx)
	rows := []rest.Object{}
	for _, g := range groups {
		rows = append(rows, rest.Object{"vg": g.Name, "size": g.Size, "free": g.Free})
	}
	return rows, err
}

func (h *Disks) scanThinPools(ctx context.Context, c *rest.Call) (any, error) {
	pools, err := h.disks.ThinPools(ctx)
	var names []string
	for _, p := range pools {
		if p.Group == c.Args["vg"] {
			names = append(names, p.Name)
		}
	}
	return namedRows("lv", names), err
}

func namedRows(key string, names []string) []rest.Object {
	rows := []rest.Object{}
	for _, name := range names {
		rows = append(rows, rest.Object{key: name})
	}
	return rows
}
