package api

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
)

// ContainerVolumes works on the file systems of this node's containers, running or stopped.
type ContainerVolumes interface {
	// Mount mounts a container's file tree on the node, locks the container, and returns the directory.
	Mount(ctx context.Context, id model.VMID) (path string, err error)
	// Unmount reverses Mount. The task succeeds when all writes have reached the storage and the container is unlocked.
	Unmount(ctx context.Context, id model.VMID) (upid string, err error)
	// Trim discards the unused blocks of the writable volumes, or only of the root volume.
	Trim(ctx context.Context, id model.VMID, rootOnly bool) (upid string, err error)
	// Check checks and repairs a file system of a stopped container.
	Check(ctx context.Context, id model.VMID, r FsckRequest) (upid string, err error)
	// Space measures the volumes and bind mounts.
	Space(ctx context.Context, id model.VMID) ([]VolumeSpace, error)
}

// FsckRequest selects a volume and how thoroughly it is checked.
type FsckRequest struct {
	// Volume is rootfs or mp[n]; "" is rootfs.
	Volume string
	// Force checks a file system that is marked as clean.
	Force bool
	// Repair also makes the repairs that can lose data. It implies Force.
	Repair bool
}

// VolumeSpace is the size and use of a container's file system, in bytes.
type VolumeSpace struct {
	Key       string `json:"key"`
	Volume    string `json:"volume"`
	Path      string `json:"path"`
	Total     int64  `json:"total"`
	Used      int64  `json:"used"`
	Available int64  `json:"avail"`
}
