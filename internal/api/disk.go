package api

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Snapshot is one of a guest's.
type Snapshot struct {
	Name        string `json:"name"`
	Description string `json:"description"`
	Parent      string `json:"parent,omitempty"`
	Time        int64  `json:"snaptime,omitempty"`  // Unix seconds
	Memory      bool   `json:"-"`                   // the memory was kept, too
	State       string `json:"snapstate,omitempty"` // "prepare" or "delete" of one that is not whole
}

// SnapshotRequest asks for a snapshot of all disks of a guest, and of its memory.
type SnapshotRequest struct {
	Name, Description string
	Memory            bool
}

// GuestSnapshots keeps this node's guests as they are at a moment, and brings them back to it. Methods that return a UPID have started a task.
type GuestSnapshots interface {
	// Snapshots lists them by name. Current is the guest as it is now: its parent is the snapshot after which it goes on.
	Snapshots(ctx context.Context, id model.VMID) (all []Snapshot, current Snapshot, err error)
	// SnapshotConfig includes a container's lxc.* keys; see [AddRawKeys].
	SnapshotConfig(ctx context.Context, id model.VMID, name string) (map[string]string, error)
	DescribeSnapshot(ctx context.Context, id model.VMID, name, description string) error
	CreateSnapshot(ctx context.Context, id model.VMID, r SnapshotRequest) (upid string, err error)
	// DeleteSnapshot with force forgets what a storage does not delete.
	DeleteSnapshot(ctx context.Context, id model.VMID, name string, force bool) (upid string, err error)
	// Rollback goes on from the memory if that was kept; start starts the guest in any case.
	Rollback(ctx context.Context, id model.VMID, name string, start bool) (upid string, err error)
}

// CloneRequest asks for another guest like one there is.
type CloneRequest struct {
	NewID       model.VMID
	Name        string // "" makes one up
	Description string
	Full        bool   // copy also what a template's disks could share
	Linked      bool   // refuse if nothing could be shared
	Snapshot    string // "" is the guest as it is
	Storage     string // "" is where each disk is
	Format      string // "" is each disk's
	Target      string // the node that gets it; "" is this one
	Pool        string // that it gets into, "" for none
	Bandwidth   pveconf.BandwidthRequest
}

// MoveDiskRequest asks for a disk to be on another storage, or in another format.
type MoveDiskRequest struct {
	Disk, Storage, Format string
	Delete                bool // the old volume goes; otherwise it is kept as unused[n]
	Digest                string
	Check                 bool // say what speaks against it, and do nothing: there is no UPID then
	Bandwidth             pveconf.BandwidthRequest
}

// ReassignDiskRequest asks for a disk to belong to another guest on the same node.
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

// ExportDiskRequest asks for a disk's content in a file of the guest's node.
type ExportDiskRequest struct {
	Disk, Snapshot string // "" is the disk as it is
	File, Format   string
}

// GuestDisks changes the disks of this node's guests as a whole. Methods that return a UPID have started a task.
type GuestDisks interface {
	ResizeDisk(ctx context.Context, id model.VMID, r ResizeDiskRequest) (upid string, err error)
	ReassignDisk(ctx context.Context, id model.VMID, r ReassignDiskRequest) (upid string, err error)
	MoveDisk(ctx context.Context, id model.VMID, r MoveDiskRequest) (upid string, err error)
	ExportDisk(ctx context.Context, id model.VMID, r ExportDiskRequest) (upid string, err error)
	Clone(ctx context.Context, id model.VMID, r CloneRequest) (upid string, err error)
	// MakeTemplate turns all disks into bases, or with disk one of them alone.
	MakeTemplate(ctx context.Context, id model.VMID, disk string) (upid string, err error)
	// SuspendToDisk saves the guest's memory on a storage, "" for one of its own, and ends it.
	SuspendToDisk(ctx context.Context, id model.VMID, storage string) (upid string, err error)
	// Unlock finishes or takes back what an operation that broke off has left, and takes the lock out of the guest's file in any case.
	Unlock(ctx context.Context, id model.VMID) (upid string, err error)
	// Rescan notes volumes that were made for the guest and that its file does not name, and the sizes of those it names. It says what it changed.
	// With dryRun it only says what it would change.
	Rescan(ctx context.Context, id model.VMID, dryRun bool) ([]string, error)
}
