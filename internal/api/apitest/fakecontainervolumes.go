package apitest

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

type containerVolumesRole struct{ f *Fake }

func (r containerVolumesRole) Mount(_ context.Context, id model.VMID) (string, error) {
	return "/var/lib/lxc/" + id.String() + "/rootfs", r.f.call("ContainerVolumes.Mount", "%d", id)
}

func (r containerVolumesRole) Unmount(ctx context.Context, id model.VMID) (string, error) {
	return r.f.task(ctx, "vzmount", id, false), r.f.call("ContainerVolumes.Unmount", "%d", id)
}

func (r containerVolumesRole) Trim(ctx context.Context, id model.VMID, rootOnly bool) (string, error) {
	upid := r.f.task(ctx, "vzfstrim", id, false)
	r.f.Change(func() { r.f.Logs[upid] = append(r.f.Logs[upid], "INFO: /: 1.0 MiB (1048576 bytes) trimmed") })
	return upid, r.f.call("ContainerVolumes.Trim", "%d root only %t", id, rootOnly)
}

func (r containerVolumesRole) Check(ctx context.Context, id model.VMID, q api.FsckRequest) (string, error) {
	return r.f.task(ctx, "vzfsck", id, false), r.f.call("ContainerVolumes.Check", "%d %+v", id, q)
}

func (r containerVolumesRole) Space(context.Context, model.VMID) ([]api.VolumeSpace, error) {
	return []api.VolumeSpace{
		{Key: "rootfs", Volume: "nas:200/vm-200-disk-0.raw", Path: "/", Total: 4 << 30, Used: 300 << 20, Available: 3 << 30},
	}, r.f.fail("ContainerVolumes.Space")
}

func (r containersRole) CPUSet(ctx context.Context, id model.VMID) ([]int, error) {
	if g, err := guestsRole(r).Get(ctx, id); err != nil || g.Status != "running" {
		return nil, err
	}
	return []int{0, 2}, nil
}
