package api

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Snapshot describes a snapshot of a guest.
type Snapshot struct {
	Name        string `json:"name"`
	Description string `json:"description"`
	Parent      string `json:"parent,omitempty"`
	Time        int64  `json:"snaptime,omitempty"`  // Unix seconds
	Memory      bool   `json:"-"`                   // includes the guest's RAM
	State       string `json:"snapstate,omitempty"` // "prepare" or "delete" if it is incomplete
}

// SnapshotRequest asks for a snapshot of all disks of a guest, and of its memory.
type SnapshotRequest struct {
	Name, Description string
	Memory            bool
}

// GuestSnapshots manages the snapshots of this node's guests. Methods that return a UPID have started a task.
type GuestSnapshots interface {
	// Snapshots lists a guest's snapshots by name. current describes the present state; its parent is the snapshot that
	// this state derives from.
	Snapshots(ctx context.Context, id model.VMID) (all []Snapshot, current Snapshot, err error)
	// SnapshotConfig includes a container's lxc.* keys; see [AddRawKeys].
	SnapshotConfig(ctx context.Context, id model.VMID, name string) (map[string]string, error)
	DescribeSnapshot(ctx context.Context, id model.VMID, name, description string) error
	CreateSnapshot(ctx context.Context, id model.VMID, r SnapshotRequest) (upid string, err error)
	// DeleteSnapshot with force removes the snapshot from the configuration even if a storage fails to delete it.
	DeleteSnapshot(ctx context.Context, id model.VMID, name string, force bool) (upid string, err error)
	// Rollback resumes the guest if the snapshot includes its RAM. start starts the guest in any case.
	Rollback(ctx context.Context, id model.VMID, name string, start bool) (upid string, err error)
}

// CloneRequest describes a clone of a guest.
type CloneRequest struct {
	NewID       model.VMID
	Name        string // "" generates a name
	Description string
	Full        bool   // copy all disks, even where a linked clone is possible
	Linked      bool   // fail if a linked clone is not possible
	Snapshot    string // "" is the current state
	Storage     string // "" keeps each disk's storage
	Format      string // "" keeps each disk's format
	Target      string // the clone's node; "" is this node
	Pool        string // the clone's pool; "" for none
	Bandwidth   pveconf.BandwidthRequest
}

// MoveDiskRequest moves a disk to another storage or converts it to another format.
type MoveDiskRequest struct {
	Disk, Storage, Format string
	Delete                bool // delete the source volume instead of keeping it as unused[n]
	Digest                string
	Check                 bool // only check the request; no task is started
	Bandwidth             pveconf.BandwidthRequest
}

// ReassignDiskRequest reassigns a disk to another guest on the same node.
type ReassignDiskRequest struct {
	Disk                 string
	Target               model.VMID
	TargetDisk           string // "" is the same key
	Digest, TargetDigest string
	Check                bool // only check the request; no task is started
}

// ResizeDiskRequest asks for a larger disk.
type ResizeDiskRequest struct {
	Disk     string
	Size     string // "20G", or "+4G" for an increase
	Digest   string
	SkipLock bool
}

// ExportDiskRequest exports a disk to a file on the guest's node.
type ExportDiskRequest struct {
	Disk, Snapshot string // an empty Snapshot is the current state
	File, Format   string
}

// GuestDisks runs disk operations on this node's guests. Methods that return a UPID have started a task.
type GuestDisks interface {
	ResizeDisk(ctx context.Context, id model.VMID, r ResizeDiskRequest) (upid string, err error)
	ReassignDisk(ctx context.Context, id model.VMID, r ReassignDiskRequest) (upid string, err error)
	MoveDisk(ctx context.Context, id model.VMID, r MoveDiskRequest) (upid string, err error)
	ExportDisk(ctx context.Context, id model.VMID, r ExportDiskRequest) (upid string, err error)
	Clone(ctx context.Context, id model.VMID, r CloneRequest) (upid string, err error)
	// MakeTemplate converts all disks to base images, or only disk if that is not "".
	MakeTemplate(ctx context.Context, id model.VMID, disk string) (upid string, err error)
	// SuspendToDisk hibernates the guest: it saves its RAM on a storage and stops it. "" selects one of the guest's
	// storages.
	SuspendToDisk(ctx context.Context, id model.VMID, storage string) (upid string, err error)
	// Unlock completes or rolls back an interrupted operation, and removes the lock from the guest's configuration in
	// any case.
	Unlock(ctx context.Context, id model.VMID) (upid string, err error)
	// Rescan adds the guest's unreferenced volumes to its configuration and updates the disk sizes. It returns the
	// changes; with dryRun, it does not apply them.
	Rescan(ctx context.Context, id model.VMID, dryRun bool) ([]string, error)
}
