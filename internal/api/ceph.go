package api

import (
	"context"
	"encoding/json"

	"sauh.dev/sauh/internal/ceph"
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
