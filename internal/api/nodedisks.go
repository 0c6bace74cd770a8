package api

import "context"

// NodeDisks manages the physical disks of this node. Methods that change something check their arguments and return
// the ID of a task. None of them touches a disk that is in use.
type NodeDisks interface {
	DiskActions
	DiskPools
	StorageScans
}

// DiskActions work on one disk, named by the path that HostSettings.BlockDevices reports.
type DiskActions interface {
	DiskHealth(ctx context.Context, disk string) (DiskHealth, error)
	// WipeDisk erases the signatures and the partition table of a disk or partition.
	WipeDisk(ctx context.Context, disk string) (upid string, err error)
	// InitGPT writes an empty partition table to an unused disk. An empty uuid means a random one.
	InitGPT(ctx context.Context, disk, uuid string) (upid string, err error)
}

// DiskPools are the ZFS pools, volume groups, thin pools and file systems on this node's disks. A list is empty if the
// software for it is not installed.
type DiskPools interface {
	ZFSPools(ctx context.Context) ([]ZFSPool, error)
	ZFSStatus(ctx context.Context, pool string) (ZFSStatus, error)
	VolumeGroups(ctx context.Context) ([]VolumeGroup, error)
	ThinPools(ctx context.Context) ([]ThinPool, error)
	Directories(ctx context.Context) ([]DiskDirectory, error)
	CreateDiskPool(ctx context.Context, p NewDiskPool) (upid string, err error)
	// DestroyDiskPool refuses a pool that holds guest volumes.
	DestroyDiskPool(ctx context.Context, r DiskPoolRemoval) (upid string, err error)
}

// StorageScans find what a new storage could use.
type StorageScans interface {
	// ZFSDatasets are the pools and their file systems, without guest volumes.
	ZFSDatasets(ctx context.Context) ([]string, error)
	NFSExports(ctx context.Context, server string) ([]NFSExport, error)
}

// DiskPoolKind is a kind of pool, and its path segment below /nodes/{node}/disks.
type DiskPoolKind string

// The kinds of pool.
const (
	PoolZFS       DiskPoolKind = "zfs"
	PoolLVM       DiskPoolKind = "lvm"
	PoolLVMThin   DiskPoolKind = "lvmthin"
	PoolDirectory DiskPoolKind = "directory"
)

// NewDiskPool describes a pool to create. Only ZFS takes more than one device.
type NewDiskPool struct {
	Kind    DiskPoolKind
	Name    string
	Devices []string
	// AddStorage adds a storage with the pool's name, or adds this node to such a storage.
	AddStorage bool

	RAIDLevel   string // ZFS
	Ashift      int    // ZFS; 0 is the default
	Compression string // ZFS; "" is the default
	DRAID       string // ZFS: "data=4,spares=1"
	Filesystem  string // directory; "" is the default
}

// DiskPoolRemoval describes a pool to destroy.
type DiskPoolRemoval struct {
	Kind  DiskPoolKind
	Name  string
	Group string // the volume group of a thin pool
	// CleanupConfig removes this node from the storages on the pool, and a storage that has no other node.
	CleanupConfig bool
	// CleanupDisks wipes the pool's disks.
	CleanupDisks bool
}

// DiskHealth is a disk's SMART report.
type DiskHealth struct {
	Health     string           `json:"health"`         // PASSED, FAILED or UNKNOWN
	Type       string           `json:"type,omitempty"` // "ata" has Attributes, "text" has Text
	Attributes []SMARTAttribute `json:"attributes,omitempty"`
	Text       string           `json:"text,omitempty"`
	// Wearout is the percentage of an SSD's endurance that is left; nil if the disk does not report it.
	Wearout *int `json:"wearout,omitempty"`
}

// SMARTAttribute is one row of an ATA disk's attribute table.
type SMARTAttribute struct {
	ID         string `json:"id"`
	Name       string `json:"name"`
	Flags      string `json:"flags"`
	Value      int    `json:"value"`
	Normalized int    `json:"normalized"` // the same as Value; Proxmox VE has both
	Worst      int    `json:"worst"`
	Threshold  int    `json:"threshold"`
	Fail       string `json:"fail"` // "-", "NOW" or "Past"
	Raw        string `json:"raw"`
}

// ZFSPool is a row of `zpool list`. Sizes are bytes, and include parity.
type ZFSPool struct {
	Name   string  `json:"name"`
	Size   int64   `json:"size"`
	Alloc  int64   `json:"alloc"`
	Free   int64   `json:"free"`
	Frag   int     `json:"frag"` // percent; 0 if ZFS does not report it
	Dedup  float64 `json:"dedup"`
	Health string  `json:"health"`
}

// ZFSStatus is what `zpool status` reports.
type ZFSStatus struct {
	Name     string      `json:"name"`
	State    string      `json:"state"`
	Status   string      `json:"status,omitempty"`
	Action   string      `json:"action,omitempty"`
	Scan     string      `json:"scan,omitempty"`
	Errors   string      `json:"errors"`
	Children []ZFSDevice `json:"children"`
}

// ZFSDevice is a node of a pool's vdev tree.
type ZFSDevice struct {
	Name     string      `json:"name"`
	State    string      `json:"state,omitempty"`
	Read     int64       `json:"read"`
	Write    int64       `json:"write"`
	Checksum int64       `json:"cksum"`
	Message  string      `json:"msg"`
	Leaf     int         `json:"leaf"` // 1 if it has no children
	Children []ZFSDevice `json:"children,omitempty"`
}

// VolumeGroup is an LVM volume group. Sizes are bytes.
type VolumeGroup struct {
	Name    string           `json:"name"`
	Size    int64            `json:"size"`
	Free    int64            `json:"free"`
	Volumes int64            `json:"lvcount"`
	Devices []PhysicalVolume `json:"children"`
}

// PhysicalVolume is a device of a volume group.
type PhysicalVolume struct {
	Name string `json:"name"`
	Size int64  `json:"size"`
	Free int64  `json:"free"`
}

// ThinPool is an LVM thin pool. Sizes are bytes.
type ThinPool struct {
	Name         string `json:"lv"`
	Group        string `json:"vg"`
	Size         int64  `json:"lv_size"`
	Used         int64  `json:"used"`
	MetadataSize int64  `json:"metadata_size"`
	MetadataUsed int64  `json:"metadata_used"`
}

// DiskDirectory is a file system that a systemd unit mounts below /mnt/pve.
type DiskDirectory struct {
	Path     string `json:"path"`
	Device   string `json:"device"`
	Type     string `json:"type"`
	Options  string `json:"options"`
	UnitFile string `json:"unitfile"`
}

// NFSExport is an export of an NFS server. Options lists the clients that may mount it.
type NFSExport struct {
	Path    string `json:"path"`
	Options string `json:"options"`
}
