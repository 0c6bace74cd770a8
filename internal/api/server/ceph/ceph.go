package api

import (
	"context"
	"encoding/json"
	"slices"

	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/core/model"
)

// Ceph is the cluster of Ceph that this node is a client of.
type Ceph interface {
	// AskCeph is what `ceph` says to a question such as "osd", "tree", in its own JSON. ErrUnavailable.
	AskCeph(ctx context.Context, question ...string) (json.RawMessage, error)
	// CephSpread says on which OSDs the objects of a volume lie. ErrNotFound, ErrInvalid if it is not in Ceph.
	CephSpread(ctx context.Context, volid string) ([]ceph.Share, error)
	// CephConf is the cluster's ceph.conf. ErrNotFound if the cluster has no Ceph of its own.
	CephConf(ctx context.Context) (string, error)
	// SetCephConf changes it; daemons read it when they start. ErrInvalid.
	SetCephConf(ctx context.Context, text string) error
	// SetCephOSD has an OSD take data again, or give all that it has to the others. ErrNotFound.
	SetCephOSD(ctx context.Context, id int, in bool) error
	// SetCephRack says in which rack a node is, "" for none, and has copies lie in different racks as soon as there are enough.
	SetCephRack(ctx context.Context, node, rack string) error
	// ForgetCephNode takes the OSDs, the manager and the monitor of a node out of Ceph that is lost for good. It refuses one of which something runs, and, without
	// force, one that has data which is nowhere else.
	ForgetCephNode(ctx context.Context, node string, force bool) (upid string, err error)
	CreateCephPool(ctx context.Context, p CephPool) (upid string, err error)
	// SetCephPool changes the sizes of a pool that are not 0.
	SetCephPool(ctx context.Context, p CephPool) (upid string, err error)
	// DestroyCephPool removes a pool with its data, and with storages those on it. ErrBusy while a storage is on it, and, without force, while it has images.
	DestroyCephPool(ctx context.Context, name string, storages, force bool) (upid string, err error)
}

// CephNode is this node's part in a cluster of Ceph that Sauh keeps. What ends with a task's id goes on in the background.
type CephNode interface {
	// InitCeph begins a cluster: its configuration and its first keys. ErrExists, ErrInvalid, ErrUnavailable if programs are missing.
	InitCeph(ctx context.Context, r CephInit) error
	// CreateCephDaemon makes this node's monitor ("mon") or manager ("mgr"), of which it can have one each.
	CreateCephDaemon(ctx context.Context, kind string) (upid string, err error)
	// DestroyCephDaemon removes it, but no monitor without which the others would have no majority.
	DestroyCephDaemon(ctx context.Context, kind string) (upid string, err error)
	// CheckCephOSD says what speaks against CreateCephOSD, and makes nothing.
	CheckCephOSD(ctx context.Context, path string, size int64) error
	// CreateCephOSD takes a device, or makes a file of size bytes; a size of 0 is for devices.
	CreateCephOSD(ctx context.Context, path string, size int64) (upid string, err error)
	// DestroyCephOSD removes one of this node, and with wipe what is on its device. force does so even if the data has no other copies.
	DestroyCephOSD(ctx context.Context, id int, wipe, force bool) (upid string, err error)
	// RestartCeph ends this node's daemons and starts them again, one after the other.
	RestartCeph(ctx context.Context) (upid string, err error)
	// PurgeCeph removes the cluster's configuration and keys, and all of Ceph that this node has, data included. ErrBusy while a storage is on it.
	PurgeCeph(ctx context.Context) (upid string, err error)
}

// CephInit describes a new cluster of Ceph.
type CephInit struct {
	Network        string // of monitors and clients, such as 10.0.2.0/24; "" is the nodes' cluster network
	ClusterNetwork string // of the copies between OSDs; "" is Network
	Size, MinSize  int    // see CephPool
	Small          bool   // managers and OSDs with little memory
}

// CephPool is a pool for guests' disks.
type CephPool struct {
	Name    string
	Size    int  // copies, each on another node
	MinSize int  // copies without which nothing is written
	PGs     int  // parts that it is spread by, a power of 2
	Storage bool // make it a storage of the same name as well
}

func (s *server) cephRoutes() []route {
	const at = "/nodes/{node}/ceph/"
	size, minSize := integer("size", 1, 7), integer("min_size", 1, 7)
	return slices.Concat(s.cephAnswers(at), []route{
		here("PUT /sauh/ceph/conf", func(ctx context.Context, c *call) (any, error) { return nil, s.b.Ceph.SetCephConf(ctx, c.args["text"]) }, required(text("text"))),
		here("PUT /sauh/ceph/rack", func(ctx context.Context, c *call) (any, error) {
			return nil, s.b.Ceph.SetCephRack(ctx, c.args["node"], c.args["rack"])
		}, required(text("node")), text("rack")),
		here("POST /sauh/ceph/forget", func(ctx context.Context, c *call) (any, error) {
			return s.b.Ceph.ForgetCephNode(ctx, c.args["node"], c.args.bool("force"))
		}, required(text("node")), flag("force")),
		onNode("DELETE /sauh"+at, func(ctx context.Context, _ *call) (any, error) { return s.b.CephNode.PurgeCeph(ctx) }),
		onNode("GET /sauh"+at+"place", func(ctx context.Context, c *call) (any, error) {
			return nil, s.b.CephNode.CheckCephOSD(ctx, c.args["dev"], c.args.int("size", 0))
		}, required(text("dev")), count("size")),
		onNode("POST "+at+"restart", func(ctx context.Context, _ *call) (any, error) { return s.b.CephNode.RestartCeph(ctx) }),
		onNode("POST "+at+"init", s.cephInit, text("network"), text("cluster-network"), size, minSize, flag("small")),
		onNode("POST "+at+"mon/{monid}", s.ownDaemon("mon", "monid", CephNode.CreateCephDaemon)),
		onNode("DELETE "+at+"mon/{monid}", s.ownDaemon("mon", "monid", CephNode.DestroyCephDaemon)),
		onNode("POST "+at+"mgr/{id}", s.ownDaemon("mgr", "id", CephNode.CreateCephDaemon)),
		onNode("DELETE "+at+"mgr/{id}", s.ownDaemon("mgr", "id", CephNode.DestroyCephDaemon)),
		onNode("POST "+at+"osd", func(ctx context.Context, c *call) (any, error) {
			return s.b.CephNode.CreateCephOSD(ctx, c.args["dev"], c.args.int("size", 0))
		}, required(text("dev")), count("size")),
		onNode("POST "+at+"osd/{osdid}/in", s.cephOSDIn(true), count("osdid")),
		onNode("POST "+at+"osd/{osdid}/out", s.cephOSDIn(false), count("osdid")),
		onNode("DELETE "+at+"osd/{osdid}", func(ctx context.Context, c *call) (any, error) {
			return s.b.CephNode.DestroyCephOSD(ctx, int(c.args.int("osdid", -1)), c.args.bool("cleanup"), c.args.bool("force"))
		}, count("osdid"), flag("cleanup"), flag("force")),
		onNode("POST "+at+"pool", s.cephPoolCreate, required(text("name")), size, minSize, integer("pg_num", 1, 32768), flag("add_storages"),
			oneOf("pg_autoscale_mode", "off")),
		onNode("PUT "+at+"pool/{name}", func(ctx context.Context, c *call) (any, error) {
			p := CephPool{Name: c.args["name"], Size: int(c.args.int("size", 0)), MinSize: int(c.args.int("min_size", 0)), PGs: int(c.args.int("pg_num", 0))}
			if p.Size == 0 && p.MinSize == 0 && p.PGs == 0 {
				return nil, model.Invalidf("size", "nothing to change: give size, min_size or pg_num")
			}
			return s.b.Ceph.SetCephPool(ctx, p)
		}, size, minSize, integer("pg_num", 1, 32768)),
		onNode("DELETE "+at+"pool/{name}", func(ctx context.Context, c *call) (any, error) {
			return s.b.Ceph.DestroyCephPool(ctx, c.args["name"], c.args.bool("remove_storages"), c.args.bool("force"))
		}, flag("force"), flag("remove_storages")),
	})
}

func (s *server) cephOSDIn(in bool) handler {
	return func(ctx context.Context, c *call) (any, error) {
		return nil, s.b.Ceph.SetCephOSD(ctx, int(c.args.int("osdid", -1)), in)
	}
}

func (s *server) cephInit(ctx context.Context, c *call) (any, error) {
	return nil, s.b.CephNode.InitCeph(ctx, CephInit{
		Network: c.args["network"], ClusterNetwork: c.args["cluster-network"], Size: int(c.args.int("size", 3)), MinSize: int(c.args.int("min_size", 2)),
		Small: c.args.bool("small"),
	})
}

// ownDaemon makes or removes a node's one daemon of a kind, which has the node's name.
func (s *server) ownDaemon(kind, param string, do func(CephNode, context.Context, string) (string, error)) handler {
	return func(ctx context.Context, c *call) (any, error) {
		if name := c.args[param]; name != c.node {
			return nil, model.Invalidf(param, "monitors and managers are called like their node: use %s, not %s", c.node, name)
		}
		return do(s.b.CephNode, ctx, kind)
	}
}

func (s *server) cephPoolCreate(ctx context.Context, c *call) (any, error) {
	return s.b.Ceph.CreateCephPool(ctx, CephPool{
		Name: c.args["name"], Size: int(c.args.int("size", 3)), MinSize: int(c.args.int("min_size", 2)), PGs: int(c.args.int("pg_num", 32)),
		Storage: c.args.bool("add_storages"),
	})
}
