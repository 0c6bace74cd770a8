package ceph

import (
	"context"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
)

// Handler serves the Ceph cluster's status, daemons and pools.
type Handler struct {
	cluster api.Ceph
	node    api.CephNode
}

// New returns a handler that uses the given dependencies.
func New(cluster api.Ceph, node api.CephNode) *Handler {
	return &Handler{cluster: cluster, node: node}
}

// Routes returns the routes that h serves.
func (h *Handler) Routes() []rest.Route {
	const at = "/nodes/{node}/ceph/"
	size, minSize := rest.Integer("size", 1, 7), rest.Integer("min_size", 1, 7)
	autoscale := rest.OneOf("pg_autoscale_mode", "on", "off", "warn")
	return slices.Concat(h.statusRoutes(at), h.maintenanceRoutes(at), []rest.Route{
		rest.Handle("PUT /sauh/ceph/conf", func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.cluster.SetCephConf(ctx, c.Args["text"])
		}, rest.Required(rest.Secret(rest.Text("text")))),
		rest.Handle("PUT /sauh/ceph/rack", func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.cluster.SetCephRack(ctx, c.Args["node"], c.Args["rack"])
		}, rest.Required(rest.Text("node")), rest.Text("rack")),
		rest.Handle("POST /sauh/ceph/forget", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.cluster.ForgetCephNode(ctx, c.Args["node"], c.Args.Bool("force"))
		}, rest.Required(rest.Text("node")), rest.Flag("force")),
		rest.OnNode("DELETE /sauh"+at, func(ctx context.Context, _ *rest.Call) (any, error) {
			return h.node.PurgeCeph(ctx)
		}),
		rest.OnNode("GET /sauh"+at+"place", func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.node.CheckCephOSD(ctx, c.Args["dev"], c.Args.Int("size", 0))
		}, rest.Required(rest.Text("dev")), rest.Count("size")),
		rest.OnNode("POST "+at+"init", h.cephInit, rest.Text("network"), rest.Text("cluster-network"), size, minSize,
			rest.Flag("small")),
		rest.OnNode("POST "+at+"mon/{monid}", h.localDaemon("mon", "monid", api.CephNode.CreateCephDaemon)),
		rest.OnNode("DELETE "+at+"mon/{monid}", h.localDaemon("mon", "monid", api.CephNode.DestroyCephDaemon)),
		rest.OnNode("POST "+at+"mgr/{id}", h.localDaemon("mgr", "id", api.CephNode.CreateCephDaemon)),
		rest.OnNode("DELETE "+at+"mgr/{id}", h.localDaemon("mgr", "id", api.CephNode.DestroyCephDaemon)),
		rest.OnNode("POST "+at+"osd", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.node.CreateCephOSD(ctx, c.Args["dev"], c.Args.Int("size", 0))
		}, rest.Required(rest.Text("dev")), rest.Count("size")),
		rest.OnNode("POST "+at+"osd/{osdid}/in", h.cephOSDIn(true), rest.Count("osdid")),
		rest.OnNode("POST "+at+"osd/{osdid}/out", h.cephOSDIn(false), rest.Count("osdid")),
		rest.OnNode("DELETE "+at+"osd/{osdid}", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.node.DestroyCephOSD(ctx, int(c.Args.Int("osdid", -1)), c.Args.Bool("cleanup"),
				c.Args.Bool("force"))
		}, rest.Count("osdid"), rest.Flag("cleanup"), rest.Flag("force")),
		rest.OnNode("POST "+at+"pool", h.cephPoolCreate, rest.Required(rest.Text("name")), size, minSize,
			rest.Integer("pg_num", 1, 32768), rest.Flag("add_storages"), autoscale),
		rest.OnNode("PUT "+at+"pool/{name}", func(ctx context.Context, c *rest.Call) (any, error) {
			p := api.CephPool{
				Name: c.Args["name"], Size: int(c.Args.Int("size", 0)),
				MinSize: int(c.Args.Int("min_size", 0)), PGs: int(c.Args.Int("pg_num", 0)),
				Autoscale: c.Args["pg_autoscale_mode"],
			}
			if p.Size == 0 && p.MinSize == 0 && p.PGs == 0 && p.Autoscale == "" {
				return nil, model.Invalidf("size",
					"nothing to change; specify size, min_size, pg_num or pg_autoscale_mode")
			}
			return h.cluster.SetCephPool(ctx, p)
		}, size, minSize, rest.Integer("pg_num", 1, 32768), autoscale),
		rest.OnNode("DELETE "+at+"pool/{name}", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.cluster.DestroyCephPool(ctx, c.Args["name"], c.Args.Bool("remove_storages"), c.Args.Bool("force"))
		}, rest.Flag("force"), rest.Flag("remove_storages")),
	})
}

func (h *Handler) cephOSDIn(in bool) rest.Handler {
	return func(ctx context.Context, c *rest.Call) (any, error) {
		return nil, h.cluster.SetCephOSD(ctx, int(c.Args.Int("osdid", -1)), in)
	}
}

func (h *Handler) cephInit(ctx context.Context, c *rest.Call) (any, error) {
	return nil, h.node.InitCeph(ctx, api.CephInit{
		Network: c.Args["network"], ClusterNetwork: c.Args["cluster-network"], Size: int(c.Args.Int("size", 3)),
		MinSize: int(c.Args.Int("min_size", 2)),
		Small:   c.Args.Bool("small"),
	})
}

// localDaemon returns a handler that creates or removes the node's only daemon of a kind, which is named after the
// node.
func (h *Handler) localDaemon(
	kind, param string, do func(api.CephNode, context.Context, string) (string, error),
) rest.Handler {
	return func(ctx context.Context, c *rest.Call) (any, error) {
		if name := c.Args[param]; name != c.Node {
			return nil, model.Invalidf(param, "monitors and managers are named after their node; use %s instead of %s",
				c.Node, name)
		}
		return do(h.node, ctx, kind)
	}
}

func (h *Handler) cephPoolCreate(ctx context.Context, c *rest.Call) (any, error) {
	return h.cluster.CreateCephPool(ctx, api.CephPool{
		Name: c.Args["name"], Size: int(c.Args.Int("size", 3)), MinSize: int(c.Args.Int("min_size", 2)),
		PGs:     int(c.Args.Int("pg_num", 32)),
		Storage: c.Args.Bool("add_storages"), Autoscale: c.Args["pg_autoscale_mode"],
	})
}
