package client

import (
	"context"
	"net/url"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/api"
)

// Disk is a disk or partition of a node.
type Disk struct {
	Path   string `json:"devpath"`
	Type   string `json:"type"` // hdd, ssd or nvme
	Size   int64  `json:"size"` // bytes
	Use    string `json:"used,omitempty"`
	Model  string `json:"model,omitempty"`
	Serial string `json:"serial,omitempty"`
	Parent string `json:"parent,omitempty"`
}

func disksPath(node, below string) string { return "/nodes/" + esc(node) + "/disks/" + below }

// Disks lists a node's disks and their partitions.
func (c *Client) Disks(ctx context.Context, node string) (list []Disk, err error) {
	err = c.get(ctx, disksPath(node, "list"), url.Values{"include-partitions": {"1"}, "skipsmart": {"1"}}, &list)
	for i := range list {
		for _, field := range []*string{&list[i].Model, &list[i].Serial} {
			if *field == "unknown" { // the API's placeholder
				*field = ""
			}
		}
	}
	return list, err
}

// DiskHealth returns a disk's SMART report.
func (c *Client) DiskHealth(ctx context.Context, node, disk string) (h api.DiskHealth, err error) {
	err = c.get(ctx, disksPath(node, "smart"), values("disk", disk), &h)
	return h, err
}

// WipeDisk starts a task that erases a disk's signatures and partition table.
func (c *Client) WipeDisk(ctx context.Context, node, disk string) (upid string, err error) {
	return upid, c.put(ctx, disksPath(node, "wipedisk"), values("disk", disk), &upid)
}

// InitGPT starts a task that writes an empty partition table to a disk.
func (c *Client) InitGPT(ctx context.Context, node, disk string) (upid string, err error) {
	return upid, c.post(ctx, disksPath(node, "initgpt"), values("disk", disk), &upid)
}

// ZFSPools lists a node's ZFS pools.
func (c *Client) ZFSPools(ctx context.Context, node string) (list []api.ZFSPool, err error) {
	return list, c.get(ctx, disksPath(node, "zfs"), nil, &list)
}

// ZFSStatus returns the health and the devices of a ZFS pool.
func (c *Client) ZFSStatus(ctx context.Context, node, pool string) (st api.ZFSStatus, err error) {
	err = c.get(ctx, disksPath(node, "zfs/"+esc(pool)), nil, &st)
	return st, err
}

// VolumeGroups lists a node's LVM volume groups.
func (c *Client) VolumeGroups(ctx context.Context, node string) ([]api.VolumeGroup, error) {
	var tree struct{ Children []api.VolumeGroup }
	err := c.get(ctx, disksPath(node, "lvm"), nil, &tree)
	return tree.Children, err
}

// ThinPools lists a node's LVM thin pools.
func (c *Client) ThinPools(ctx context.Context, node string) (list []api.ThinPool, err error) {
	return list, c.get(ctx, disksPath(node, "lvmthin"), nil, &list)
}

// DiskDirectories lists the file systems that a node mounts below /mnt/pve.
func (c *Client) DiskDirectories(ctx context.Context, node string) (list []api.DiskDirectory, err error) {
	return list, c.get(ctx, disksPath(node, "directory"), nil, &list)
}

// CreateDiskPool starts a task that creates a pool on unused disks.
func (c *Client) CreateDiskPool(ctx context.Context, node string, p api.NewDiskPool) (upid string, err error) {
	devices := "device"
	if p.Kind == api.PoolZFS {
		devices = "devices"
	}
	v := values("name", p.Name, devices, strings.Join(p.Devices, ","), "raidlevel", p.RAIDLevel,
		"compression", p.Compression, "draid-config", p.DRAID, "filesystem", p.Filesystem)
	if p.Ashift != 0 {
		v.Set("ashift", strconv.Itoa(p.Ashift))
	}
	if p.AddStorage {
		v.Set("add_storage", "1")
	}
	return upid, c.post(ctx, disksPath(node, string(p.Kind)), v, &upid)
}

// DestroyDiskPool starts a task that destroys a pool.
func (c *Client) DestroyDiskPool(ctx context.Context, node string, r api.DiskPoolRemoval) (upid string, err error) {
	v := values("volume-group", r.Group)
	if r.CleanupConfig {
		v.Set("cleanup-config", "1")
	}
	if r.CleanupDisks {
		v.Set("cleanup-disks", "1")
	}
	return upid, c.del(ctx, disksPath(node, string(r.Kind)+"/"+esc(r.Name)), v, &upid)
}
