package client

import (
	"context"
	"strconv"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// SnapshotRow is one line of a guest's list of snapshots. The last one, "current", is the guest as it is.
type SnapshotRow struct {
	Name        string `json:"name"`
	Description string `json:"description"`
	Parent      string `json:"parent,omitempty"`
	Time        int64  `json:"snaptime,omitempty"` // Unix seconds
	Memory      int    `json:"vmstate,omitempty"`  // 1 if the memory was kept
	State       string `json:"snapstate,omitempty"`
}

// Snapshots lists a guest's snapshots.
func (c *Client) Snapshots(ctx context.Context, node string, id model.VMID) (list []SnapshotRow, err error) {
	return list, c.get(ctx, c.guestPath(node, id)+"/snapshot", nil, &list)
}

// CreateSnapshot keeps a guest as it is.
func (c *Client) CreateSnapshot(ctx context.Context, node string, id model.VMID, r api.SnapshotRequest) (upid string, err error) {
	v := values("snapname", r.Name, "description", r.Description, "vmstate", b01(r.Memory))
	return upid, c.post(ctx, c.guestPath(node, id)+"/snapshot", v, &upid)
}

func (c *Client) snapshotPath(node string, id model.VMID, name string) string {
	return c.guestPath(node, id) + "/snapshot/" + esc(name)
}

// DeleteSnapshot deletes one.
func (c *Client) DeleteSnapshot(ctx context.Context, node string, id model.VMID, name string, force bool) (upid string, err error) {
	return upid, c.del(ctx, c.snapshotPath(node, id, name), values("force", b01(force)), &upid)
}

// Rollback brings a guest back to a snapshot.
func (c *Client) Rollback(ctx context.Context, node string, id model.VMID, name string, start bool) (upid string, err error) {
	return upid, c.post(ctx, c.snapshotPath(node, id, name)+"/rollback", values("start", b01(start)), &upid)
}

// CloneGuest makes another guest like one there is.
func (c *Client) CloneGuest(ctx context.Context, node string, id model.VMID, r api.CloneRequest) (upid string, err error) {
	v := values("newid", r.NewID.String(), c.byKind("name", "hostname"), r.Name, "description", r.Description,
		"full", b01(r.Full), "snapname", r.Snapshot,
		"storage", r.Storage, "format", r.Format, "target", r.Target, "bwlimit", bwlimit(r.Bandwidth.KiB))
	return upid, c.post(ctx, c.guestPath(node, id)+"/clone", v, &upid)
}

// bwlimit returns the parameter for a limit in KiB/s: "" if none is requested, and "0" for api.NoLimit.
func bwlimit(kib int64) string {
	if kib == 0 {
		return ""
	}
	return strconv.FormatInt(max(kib, 0), 10)
}

// MakeTemplate turns a guest into a template, or with disk that disk alone.
func (c *Client) MakeTemplate(ctx context.Context, node string, id model.VMID, disk string) (upid string, err error) {
	prefix := c.byKind("", "/sauh") // for a container, the route of Proxmox VE returns no task
	return upid, c.post(ctx, prefix+c.guestPath(node, id)+"/template", values("disk", disk), &upid)
}

// SuspendToDisk saves a guest's memory on a storage, "" for one of its own, and ends it. Its next start goes on from there.
func (c *Client) SuspendToDisk(ctx context.Context, node string, id model.VMID, storage string) (upid string, err error) {
	return upid, c.post(ctx, c.guestPath(node, id)+"/status/suspend", values("todisk", "1", "statestorage", storage), &upid)
}

// ResizeDisk takes "20G", or "+4G" for so much more.
func (c *Client) ResizeDisk(ctx context.Context, node string, id model.VMID, disk, size string) (upid string, err error) {
	return upid, c.put(ctx, c.guestPath(node, id)+"/resize", values("disk", disk, "size", size), &upid)
}

// MoveDisk brings a disk to another storage or into another format. With r.Check it only asks what speaks against that.
func (c *Client) MoveDisk(ctx context.Context, node string, id model.VMID, r api.MoveDiskRequest) (upid string, err error) {
	v := values(c.byKind("disk", "volume"), r.Disk, "storage", r.Storage, "format", r.Format, "delete", b01(r.Delete),
		"check", b01(r.Check), "bwlimit", bwlimit(r.Bandwidth.KiB))
	return upid, c.post(ctx, c.guestPath(node, id)+c.byKind("/move_disk", "/move_volume"), v, &upid)
}

// ReassignDisk gives a disk to another guest on the same node.
func (c *Client) ReassignDisk(ctx context.Context, node string, id model.VMID, r api.ReassignDiskRequest) (upid string, err error) {
	v := values(c.byKind("disk", "volume"), r.Disk, "target-vmid", r.Target.String(),
		c.byKind("target-disk", "target-volume"), r.TargetDisk,
		"digest", r.Digest, "target-digest", r.TargetDigest, "check", b01(r.Check))
	return upid, c.post(ctx, c.guestPath(node, id)+c.byKind("/move_disk", "/move_volume"), v, &upid)
}

// ExportDisk writes a disk's content into a new file of the guest's node.
func (c *Client) ExportDisk(ctx context.Context, node string, id model.VMID, r api.ExportDiskRequest) (upid string, err error) {
	return upid, c.post(ctx, c.ownGuestPath(node, id)+"/export", values("disk", r.Disk, "snapshot", r.Snapshot, "file", r.File, "format", r.Format), &upid)
}

func (c *Client) ownGuestPath(node string, id model.VMID) string {
	return "/sauh" + c.guestPath(node, id)
}

// UnlockGuest ends what an operation that broke off has left of a guest.
func (c *Client) UnlockGuest(ctx context.Context, node string, id model.VMID) (upid string, err error) {
	return upid, c.post(ctx, c.ownGuestPath(node, id)+"/unlock", nil, &upid)
}

// RescanGuest notes volumes and sizes that a guest's configuration does not say, and returns what it changed.
func (c *Client) RescanGuest(ctx context.Context, node string, id model.VMID) (said []string, err error) {
	return said, c.post(ctx, c.ownGuestPath(node, id)+"/rescan", nil, &said)
}

// PreviewRescan returns what [Client.RescanGuest] would change.
func (c *Client) PreviewRescan(ctx context.Context, node string, id model.VMID) (said []string, err error) {
	return said, c.post(ctx, c.ownGuestPath(node, id)+"/rescan", values("dryrun", "1"), &said)
}
