package client

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

func (c *Client) sauhContainerPath(node string, id model.VMID, name string) string {
	return c.For(model.CT).sauhGuestPath(node, id) + "/" + name
}

// MountContainer mounts a container's file tree on its node, and returns the directory.
func (c *Client) MountContainer(ctx context.Context, node string, id model.VMID) (path string, err error) {
	return path, c.post(ctx, c.sauhContainerPath(node, id, "mount"), nil, &path)
}

// UnmountContainer undoes [Client.MountContainer].
func (c *Client) UnmountContainer(ctx context.Context, node string, id model.VMID) (upid string, err error) {
	return upid, c.post(ctx, c.sauhContainerPath(node, id, "unmount"), nil, &upid)
}

// TrimContainer discards the unused blocks of a container's volumes, or only of its root volume.
func (c *Client) TrimContainer(
	ctx context.Context, node string, id model.VMID, rootOnly bool,
) (upid string, err error) {
	params := values("ignore-mountpoints", boolParam(rootOnly))
	return upid, c.post(ctx, c.sauhContainerPath(node, id, "fstrim"), params, &upid)
}

// CheckContainer checks and repairs a file system of a stopped container.
func (c *Client) CheckContainer(
	ctx context.Context, node string, id model.VMID, r api.FsckRequest,
) (upid string, err error) {
	params := values("device", r.Volume, "force", boolParam(r.Force), "repair", boolParam(r.Repair))
	return upid, c.post(ctx, c.sauhContainerPath(node, id, "fsck"), params, &upid)
}

// ContainerSpace measures a container's volumes and bind mounts.
func (c *Client) ContainerSpace(ctx context.Context, node string, id model.VMID) (all []api.VolumeSpace, err error) {
	return all, c.get(ctx, c.sauhContainerPath(node, id, "df"), nil, &all)
}

// ContainerCPUSet returns the CPUs on which a container can run; none if it is stopped.
func (c *Client) ContainerCPUSet(ctx context.Context, node string, id model.VMID) (cpus []int, err error) {
	return cpus, c.get(ctx, c.sauhContainerPath(node, id, "cpuset"), nil, &cpus)
}
