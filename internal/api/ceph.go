package api

import (
	"context"
	"encoding/json"

	"sauh.dev/sauh/internal/ceph"
)

// Ceph is the cluster of Ceph that this node is a client of.
type Ceph interface {
	CephMaintenance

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
	// SetCephPool changes the settings of a pool that are not zero in p.
	SetCephPool(ctx context.Context, p CephPool) (upid string, err error)
	// DestroyCephPool removes a pool with its data, and with storages those on it. ErrBusy while a storage is on it, and, without force, while it has images.
	DestroyCephPool(ctx context.Context, name string, storages, force bool) (upid string, err error)
}

// CephNode is this node's part in a cluster of Ceph that Sauh keeps. What ends with a task's id goes on in the background.
type CephNode interface {
	CephDaemons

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
	// PurgeCeph removes the cluster's configuration and keys, and all of Ceph that this node has, data included. ErrBusy while a storage is on it.
	PurgeCeph(ctx context.Context) (upid string, err error)
}

// CephMaintenance covers the routine operations on a Ceph cluster. Its methods return ErrUnavailable if Ceph does not
// respond.
type CephMaintenance interface {
	// SetCephFlag sets or clears one of [ceph.Flags].
	SetCephFlag(ctx context.Context, flag string, set bool) error
	// SetCephFlags changes several flags in a task.
	SetCephFlags(ctx context.Context, flags map[string]bool) (upid string, err error)
	// ScrubCephOSD requests a scrub and does not wait for it. ErrNotFound.
	ScrubCephOSD(ctx context.Context, id int, deep bool) error
	// CephObjection returns Ceph's reason not to stop or destroy a daemon, or "" if it is safe; see [ceph.Objection].
	CephObjection(ctx context.Context, action, kind, id string) (string, error)
	// CephCrushMap returns the decompiled CRUSH map.
	CephCrushMap(ctx context.Context) (string, error)
	// CephLog returns a part of the cluster log. A node without a running monitor has only the latest entries.
	CephLog(ctx context.Context, q ceph.LogQuery) (ceph.LogPage, error)
}

// CephDaemons controls this node's Ceph daemons. A service is one daemon ("osd.2"), a kind ("osd"), or all of them ("" or
// "ceph.target"). ErrNotFound means that it matches none.
type CephDaemons interface {
	// CephState does not contact Ceph, so it also works while Ceph is missing or down.
	CephState(ctx context.Context) (CephState, error)
	// StartCeph starts daemons; its task ends when they are ready.
	StartCeph(ctx context.Context, service string) (upid string, err error)
	// StopCeph stops daemons until StartCeph. Without force, its task fails if that would block I/O.
	StopCeph(ctx context.Context, service string, force bool) (upid string, err error)
	// RestartCeph restarts daemons one at a time. A stopped daemon stays stopped unless service is its own name.
	RestartCeph(ctx context.Context, service string) (upid string, err error)
}

// CephState is what a node knows about Ceph without asking a monitor.
type CephState struct {
	Installed   bool `json:"installed"`   // this node has Ceph's programs
	Initialized bool `json:"initialized"` // the cluster has a Ceph configuration of its own
	External    bool `json:"external"`    // this node's ceph.conf belongs to a cluster that Sauh does not manage
	// Network is the public network or, before initialization, its default.
	Network        string       `json:"network,omitempty"`
	ClusterNetwork string       `json:"cluster_network,omitempty"`
	Size           int          `json:"size,omitempty"` // the default of new pools, like MinSize
	MinSize        int          `json:"min_size,omitempty"`
	Small          bool         `json:"small"`
	Daemons        []CephDaemon `json:"daemons"`
}

// The states of a [CephDaemon].
const (
	CephDaemonRunning = "running"
	CephDaemonStopped = "stopped" // on request
	CephDaemonFailed  = "failed"  // it has exited
)

// CephDaemon is a monitor, manager or OSD of a node.
type CephDaemon struct {
	Kind        string `json:"kind"` // "mon", "mgr" or "osd"
	ID          string `json:"id"`
	State       string `json:"state"`
	PID         int    `json:"pid,omitempty"`
	MemoryBytes int64  `json:"memory,omitempty"`
	Device      string `json:"device,omitempty"` // of an OSD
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
	// Autoscale is the mode of the placement group autoscaler: "on", "off" or "warn". "" leaves it as it is.
	Autoscale string
}
