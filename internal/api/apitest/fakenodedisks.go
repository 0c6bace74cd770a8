package apitest

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

type nodeDisksRole struct{ f *Fake }

func newNodeDisksRole(f *Fake) *nodeDisksRole { return &nodeDisksRole{f: f} }

// change records a call and returns a task that has ended.
func (r *nodeDisksRole) change(ctx context.Context, method, task, format string, args ...any) (string, error) {
	if err := r.f.call("NodeDisks."+method, format, args...); err != nil {
		return "", err
	}
	return r.f.task(ctx, task, 0, false), nil
}

// DiskHealth implements api.NodeDisks.
func (r *nodeDisksRole) DiskHealth(context.Context, string) (api.DiskHealth, error) {
	return api.DiskHealth{Health: "PASSED", Type: "ata", Attributes: []api.SMARTAttribute{{
		ID: "5", Name: "Reallocated_Sector_Ct", Flags: "PO--CK", Value: 100, Normalized: 100, Worst: 100, Threshold: 10,
		Fail: "-", Raw: "0",
	}}}, r.f.fail("NodeDisks.DiskHealth")
}

// WipeDisk implements api.NodeDisks.
func (r *nodeDisksRole) WipeDisk(ctx context.Context, disk string) (string, error) {
	return r.change(ctx, "WipeDisk", "wipedisk", "%s", disk)
}

// InitGPT implements api.NodeDisks.
func (r *nodeDisksRole) InitGPT(ctx context.Context, disk, uuid string) (string, error) {
	return r.change(ctx, "InitGPT", "diskinit", "%s %s", disk, uuid)
}

// ZFSPools implements api.NodeDisks.
func (r *nodeDisksRole) ZFSPools(context.Context) ([]api.ZFSPool, error) {
	return []api.ZFSPool{{Name: "tank", Size: 8 << 30, Alloc: 1 << 30, Free: 7 << 30, Frag: 2, Dedup: 1, Health: "ONLINE"}},
		r.f.fail("NodeDisks.ZFSPools")
}

// ZFSStatus implements api.NodeDisks.
func (r *nodeDisksRole) ZFSStatus(_ context.Context, pool string) (api.ZFSStatus, error) {
	if pool != "tank" {
		return api.ZFSStatus{}, model.Errorf(model.ErrNotFound, "node n1 has no ZFS pool %s", pool)
	}
	return api.ZFSStatus{Name: pool, State: "ONLINE", Errors: "No known data errors", Children: []api.ZFSDevice{
		{Name: pool, State: "ONLINE", Children: []api.ZFSDevice{{Name: "/dev/sdb", State: "ONLINE", Leaf: 1}}},
	}}, r.f.fail("NodeDisks.ZFSStatus")
}

// VolumeGroups implements api.NodeDisks.
func (r *nodeDisksRole) VolumeGroups(context.Context) ([]api.VolumeGroup, error) {
	return []api.VolumeGroup{{Name: "pve", Size: 8 << 30, Free: 2 << 30, Volumes: 1, Devices: []api.PhysicalVolume{
		{Name: "/dev/sdc", Size: 8 << 30, Free: 2 << 30},
	}}}, r.f.fail("NodeDisks.VolumeGroups")
}

// ThinPools implements api.NodeDisks.
func (r *nodeDisksRole) ThinPools(context.Context) ([]api.ThinPool, error) {
	return []api.ThinPool{
		{Name: "data", Group: "pve", Size: 6 << 30, Used: 1 << 30, MetadataSize: 8 << 20, MetadataUsed: 1 << 20},
	}, r.f.fail("NodeDisks.ThinPools")
}

// Directories implements api.NodeDisks.
func (r *nodeDisksRole) Directories(context.Context) ([]api.DiskDirectory, error) {
	return []api.DiskDirectory{{
		Path: "/mnt/pve/files", Device: "/dev/sdd", Type: "ext4", Options: "defaults",
		UnitFile: "/etc/systemd/system/mnt-pve-files.mount",
	}}, r.f.fail("NodeDisks.Directories")
}

// CreateDiskPool implements api.NodeDisks.
func (r *nodeDisksRole) CreateDiskPool(ctx context.Context, p api.NewDiskPool) (string, error) {
	return r.change(ctx, "CreateDiskPool", string(p.Kind)+"create", "%+v", p)
}

// DestroyDiskPool implements api.NodeDisks.
func (r *nodeDisksRole) DestroyDiskPool(ctx context.Context, p api.DiskPoolRemoval) (string, error) {
	return r.change(ctx, "DestroyDiskPool", string(p.Kind)+"remove", "%+v", p)
}

// ZFSDatasets implements api.NodeDisks.
func (r *nodeDisksRole) ZFSDatasets(context.Context) ([]string, error) {
	return []string{"tank", "tank/vms"}, r.f.fail("NodeDisks.ZFSDatasets")
}

// NFSExports implements api.NodeDisks.
func (r *nodeDisksRole) NFSExports(context.Context, string) ([]api.NFSExport, error) {
	return []api.NFSExport{{Path: "/srv/vms", Options: "192.0.2.0/24"}}, r.f.fail("NodeDisks.NFSExports")
}
