package demotest

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// nodeDisks takes the place of the tools that would inspect and wipe the disks of the host.
type nodeDisks struct{ n *Node }

func (r nodeDisks) DiskHealth(context.Context, string) (api.DiskHealth, error) {
	return api.DiskHealth{Health: "PASSED", Type: "ata", Attributes: []api.SMARTAttribute{{
		ID: "5", Name: "Reallocated_Sector_Ct", Flags: "PO--CK", Value: 100, Normalized: 100, Worst: 100, Threshold: 10,
		Fail: "-", Raw: "0",
	}}}, nil
}

func (r nodeDisks) WipeDisk(ctx context.Context, disk string) (string, error) {
	return r.n.task(ctx, "wipedisk", "NodeDisks.WipeDisk", "%s", disk)
}

func (r nodeDisks) InitGPT(ctx context.Context, disk, uuid string) (string, error) {
	return r.n.task(ctx, "diskinit", "NodeDisks.InitGPT", "%s %s", disk, uuid)
}

func (r nodeDisks) ZFSPools(context.Context) ([]api.ZFSPool, error) {
	return []api.ZFSPool{
		{Name: "tank", Size: 8 << 30, Alloc: 1 << 30, Free: 7 << 30, Frag: 2, Dedup: 1, Health: "ONLINE"},
	}, nil
}

func (r nodeDisks) ZFSStatus(_ context.Context, pool string) (api.ZFSStatus, error) {
	if pool != "tank" {
		return api.ZFSStatus{}, model.Errorf(model.ErrNotFound, "node n1 has no ZFS pool %s", pool)
	}
	return api.ZFSStatus{Name: pool, State: "ONLINE", Errors: "No known data errors", Children: []api.ZFSDevice{
		{Name: pool, State: "ONLINE", Children: []api.ZFSDevice{{Name: "/dev/sdb", State: "ONLINE", Leaf: 1}}},
	}}, nil
}

func (r nodeDisks) VolumeGroups(context.Context) ([]api.VolumeGroup, error) {
	return []api.VolumeGroup{{Name: "pve", Size: 8 << 30, Free: 2 << 30, Volumes: 1, Devices: []api.PhysicalVolume{
		{Name: "/dev/sdc", Size: 8 << 30, Free: 2 << 30},
	}}}, nil
}

func (r nodeDisks) ThinPools(context.Context) ([]api.ThinPool, error) {
	return []api.ThinPool{
		{Name: "data", Group: "pve", Size: 6 << 30, Used: 1 << 30, MetadataSize: 8 << 20, MetadataUsed: 1 << 20},
	}, nil
}

func (r nodeDisks) Directories(context.Context) ([]api.DiskDirectory, error) {
	return []api.DiskDirectory{{
		Path: "/mnt/pve/files", Device: "/dev/sdd", Type: "ext4", Options: "defaults",
		UnitFile: "/etc/systemd/system/mnt-pve-files.mount",
	}}, nil
}

func (r nodeDisks) CreateDiskPool(ctx context.Context, p api.NewDiskPool) (string, error) {
	return r.n.task(ctx, string(p.Kind)+"create", "NodeDisks.CreateDiskPool", "%+v", p)
}

func (r nodeDisks) DestroyDiskPool(ctx context.Context, p api.DiskPoolRemoval) (string, error) {
	return r.n.task(ctx, string(p.Kind)+"remove", "NodeDisks.DestroyDiskPool", "%+v", p)
}

func (r nodeDisks) ZFSDatasets(context.Context) ([]string, error) {
	return []string{"tank", "tank/vms"}, nil
}

func (r nodeDisks) NFSExports(context.Context, string) ([]api.NFSExport, error) {
	return []api.NFSExport{{Path: "/srv/vms", Options: "192.0.2.0/24"}}, nil
}
