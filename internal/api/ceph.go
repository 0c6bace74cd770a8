package api

import (
	"context"
	"encoding/json"

	"sauh.dev/sauh/internal/ceph"
)

// Ceph manages the Ceph cluster that this node is a client of.
type Ceph interface {
	CephMaintenance

	// QueryCeph returns the JSON output of a `ceph` query such as "osd", "tree". Errors: ErrUnavailable.
	QueryCeph(ctx context.Context, command ...string) (json.RawMessage, error)
	// CephDistribution reports which OSDs hold a volume's objects. Errors: ErrNotFound, and ErrInvalid for a volume
	// outside Ceph.
	CephDistribution(ctx context.Context, volid string) ([]ceph.Share, error)
	// CephConf returns the cluster's ceph.conf, or ErrNotFound if Sauh does not manage a Ceph cluster.
	CephConf(ctx context.Context) (string, error)
	// SetCephConf replaces ceph.conf, which daemons read when they start. Errors: ErrInvalid.
	SetCephConf(ctx context.Context, text string) error
	// SetCephOSD marks an OSD in or out. Errors: ErrNotFound.
	SetCephOSD(ctx context.Context, id int, in bool) error
	// SetCephRack assigns a node to a rack, or to none for "". Replicas are spread across racks once there are enough
	// racks.
	SetCephRack(ctx context.Context, node, rack string) error
	// ForgetCephNode removes the OSDs, manager and monitor of a permanently lost node from Ceph. It refuses if one of
	// them is running or, without force, if the node holds the only replica of some data.
	ForgetCephNode(ctx context.Context, node string, force bool) (upid string, err error)
	CreateCephPool(ctx context.Context, p CephPool) (upid string, err error)
	// SetCephPool changes the settings of a pool that are not zero in p.
	SetCephPool(ctx context.Context, p CephPool) (upid string, err error)
	// DestroyCephPool removes a pool and its data and, if storages is set, the storages that use it. It returns ErrBusy
	// while a storage uses the pool or, without force, while the pool has images.
	DestroyCephPool(ctx context.Context, name string, storages, force bool) (upid string, err error)
}

// CephNode manages this node's part of a Sauh-managed Ceph cluster. Methods that return a UPID have started a task.
type CephNode interface {
	CephDaemons

	// InitCeph creates the configuration and the initial keys of a Ceph cluster. Errors: ErrExists, ErrInvalid, and
	// ErrUnavailable if Ceph is not installed.
	InitCeph(ctx context.Context, r CephInit) error
	// CreateCephDaemon creates this node's monitor ("mon") or manager ("mgr"). A node has at most one of each.
	CreateCephDaemon(ctx context.Context, kind string) (upid string, err error)
	// DestroyCephDaemon removes the monitor or manager. It refuses if the remaining monitors would lose quorum.
	DestroyCephDaemon(ctx context.Context, kind string) (upid string, err error)
	// CheckCephOSD runs the checks of CreateCephOSD without creating anything.
	CheckCephOSD(ctx context.Context, path string, size int64) error
	// CreateCephOSD creates an OSD on a device if size is 0, and otherwise on a new file of size bytes.
	CreateCephOSD(ctx context.Context, path string, size int64) (upid string, err error)
	// DestroyCephOSD removes one of this node's OSDs; wipe also erases its device. force proceeds even if the data has
	// no other replicas.
	DestroyCephOSD(ctx context.Context, id int, wipe, force bool) (upid string, err error)
	// PurgeCeph removes the Ceph configuration and keys, and this node's Ceph daemons and data. It returns ErrBusy
	// while a storage uses the cluster.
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
	// CephUnsafeReason returns Ceph's reason not to stop or destroy a daemon, or "" if it is safe; see
	// [ceph.CheckSafety].
	CephUnsafeReason(ctx context.Context, action, kind, id string) (string, error)
	// CephCrushMap returns the decompiled CRUSH map.
	CephCrushMap(ctx context.Context) (string, error)
	// CephLog returns a part of the cluster log. A node without a running monitor has only the latest entries.
	CephLog(ctx context.Context, q ceph.LogQuery) (ceph.LogPage, error)
}

// CephDaemons controls this node's Ceph daemons. A service is one daemon ("osd.2"), a kind ("osd"), or all of them (""
// or "ceph.target"). ErrNotFound means that it matches none.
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

// CephInit describes a new Ceph cluster.
type CephInit struct {
	Network        string // public network, such as 10.0.2.0/24; "" is the nodes' cluster network
	ClusterNetwork string // for replication between OSDs; "" is Network
	Size, MinSize  int    // see CephPool
	Small          bool   // limit the memory of managers and OSDs
}

// CephPool is a pool for guests' disks.
type CephPool struct {
	Name    string
	Size    int  // number of replicas, each on a different node
	MinSize int  // replicas required to accept writes
	PGs     int  // number of placement groups, a power of 2
	Storage bool // also add a storage of the same name
	// Autoscale is the mode of the placement group autoscaler: "on", "off" or "warn". "" leaves it as it is.
	Autoscale string
}
