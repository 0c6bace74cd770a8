package client

import (
	"context"
	"strconv"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// SnapshotRow is a row of a guest's snapshot list. The last row, "current", is the present state.
type SnapshotRow struct {
	Name        string `json:"name"`
	Description string `json:"description"`
	Parent      string `json:"parent,omitempty"`
	Time        int64  `json:"snaptime,omitempty"` // Unix seconds
	Memory      int    `json:"vmstate,omitempty"`  // 1 if it includes the RAM
	State       string `json:"snapstate,omitempty"`
}

// Snapshots lists a guest's snapshots.
func (c *Client) Snapshots(ctx context.Context, node string, id model.VMID) (list []SnapshotRow, err error) {
	return list, c.get(ctx, c.guestPath(node, id)+"/snapshot", nil, &list)
}

// CreateSnapshot takes a snapshot of a guest.
func (c *Client) CreateSnapshot(
	ctx context.Context, node string, id model.VMID, r api.SnapshotRequest,
) (upid string, err error) {
	v := values("snapname", r.Name, "description", r.Description, "vmstate", boolParam(r.Memory))
	return upid, c.post(ctx, c.guestPath(node, id)+"/snapshot", v, &upid)
}

func (c *Client) snapshotPath(node string, id model.VMID, name string) string {
	return c.guestPath(node, id) + "/snapshot/" + esc(name)
}

// DeleteSnapshot deletes a snapshot.
func (c *Client) DeleteSnapshot(
	ctx context.Context, node string, id model.VMID, name string, force bool,
) (upid string, err error) {
	return upid, c.del(ctx, c.snapshotPath(node, id, name), values("force", boolParam(force)), &upid)
}

// Rollback reverts a guest to a snapshot.
func (c *Client) Rollback(
	ctx context.Context, node string, id model.VMID, name string, start bool,
) (upid string, err error) {
	return upid, c.post(ctx, c.snapshotPath(node, id, name)+"/rollback", values("start", boolParam(start)), &upid)
}

// CloneGuest clones a guest.
func (c *Client) CloneGuest(
	ctx context.Context, node string, id model.VMID, r api.CloneRequest,
) (upid string, err error) {
	v := values("newid", r.NewID.String(), c.byKind("name", "hostname"), r.Name, "description", r.Description,
		"full", boolParam(r.Full), "snapname", r.Snapshot,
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

// MakeTemplate converts a guest to a template, or only disk if that is not "".
func (c *Client) MakeTemplate(ctx context.Context, node string, id model.VMID, disk string) (upid string, err error) {
	prefix := c.byKind("", "/sauh") // for a container, the route of Proxmox VE returns no task
	return upid, c.post(ctx, prefix+c.guestPath(node, id)+"/template", values("disk", disk), &upid)
}

// SuspendToDisk hibernates a guest to a storage; "" selects one of its own. The next start resumes it.
func (c *Client) SuspendToDisk(
	ctx context.Context, node string, id model.VMID, storage string,
) (upid string, err error) {
	return upid, c.post(ctx, c.guestPath(node, id)+"/status/suspend", values("todisk", "1", "statestorage", storage),
		&upid)
}

// ResizeDisk grows a disk to a size such as "20G", or by one such as "+4G".
func (c *Client) ResizeDisk(
	ctx context.Context, node string, id model.VMID, disk, size string,
) (upid string, err error) {
	return upid, c.put(ctx, c.guestPath(node, id)+"/resize", values("disk", disk, "size", size), &upid)
}

// MoveDisk moves a disk to another storage or format. With r.Check, it only checks the request.
func (c *Client) MoveDisk(
	ctx context.Context, node string, id model.VMID, r api.MoveDiskRequest,
) (upid string, err error) {
	v := values(c.byKind("disk", "volume"), r.Disk, "storage", r.Storage, "format", r.Format, "delete",
		boolParam(r.Delete),
		"check", boolParam(r.Check), "bwlimit", bwlimit(r.Bandwidth.KiB))
	return upid, c.post(ctx, c.guestPath(node, id)+c.byKind("/move_disk", "/move_volume"), v, &upid)
}

// ReassignDisk reassigns a disk to another guest on the same node.
func (c *Client) ReassignDisk(
	ctx context.Context, node string, id model.VMID, r api.ReassignDiskRequest,
) (upid string, err error) {
	v := values(c.byKind("disk", "volume"), r.Disk, "target-vmid", r.Target.String(),
		c.byKind("target-disk", "target-volume"), r.TargetDisk,
		"digest", r.Digest, "target-digest", r.TargetDigest, "check", boolParam(r.Check))
	return upid, c.post(ctx, c.guestPath(node, id)+c.byKind("/move_disk", "/move_volume"), v, &upid)
}

// ExportDisk exports a disk to a new file on the guest's node.
func (c *Client) ExportDisk(
	ctx context.Context, node string, id model.VMID, r api.ExportDiskRequest,
) (upid string, err error) {
	return upid, c.post(ctx, c.sauhGuestPath(node, id)+"/export",
		values("disk", r.Disk, "snapshot", r.Snapshot, "file", r.File, "format", r.Format), &upid)
}

func (c *Client) sauhGuestPath(node string, id model.VMID) string {
	return "/sauh" + c.guestPath(node, id)
}

// UnlockGuest cleans up after an interrupted operation and removes the guest's lock.
func (c *Client) UnlockGuest(ctx context.Context, node string, id model.VMID) (upid string, err error) {
	return upid, c.post(ctx, c.sauhGuestPath(node, id)+"/unlock", nil, &upid)
}

// RescanGuest adds unreferenced volumes to a guest's configuration, updates the disk sizes, and returns the changes.
func (c *Client) RescanGuest(ctx context.Context, node string, id model.VMID) (output []string, err error) {
	return output, c.post(ctx, c.sauhGuestPath(node, id)+"/rescan", nil, &output)
}

// PreviewRescan returns what [Client.RescanGuest] would change.
func (c *Client) PreviewRescan(ctx context.Context, node string, id model.VMID) (output []string, err error) {
	return output, c.post(ctx, c.sauhGuestPath(node, id)+"/rescan", values("dryrun", "1"), &output)
}
