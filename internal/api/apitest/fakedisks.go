package apitest

import (
	"context"
	"maps"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// disksRole has guests 100 and 200 with two snapshots, one after the other.
type disksRole struct{ f *Fake }

func (r disksRole) Snapshots(_ context.Context, id model.VMID) ([]api.Snapshot, api.Snapshot, error) {
	now := api.Snapshot{Name: "current", Description: "You are here!"}
	if err := r.f.exists(id); err != nil || id != 100 && id != 200 {
		return nil, now, err
	}
	now.Parent = "two"
	return []api.Snapshot{
		{Name: "one", Description: "before the upgrade", Time: Start, Memory: id == 100},
		{Name: "two", Parent: "one", Time: Start + 60, State: "delete"},
	}, now, r.f.fail("Snapshots.Snapshots")
}

func (r disksRole) SnapshotConfig(_ context.Context, id model.VMID, name string) (map[string]string, error) {
	if name != "one" {
		return nil, model.Errorf(model.ErrNotFound, "snapshot '%s' does not exist", name)
	}
	if r.f.SnapshotValues != nil {
		return r.f.SnapshotValues, nil
	}
	if guestsRole(r).Kind(id) == model.CT {
		return map[string]string{"memory": "128", "unprivileged": "1", "snaptime": "1767323045"}, nil
	}
	return map[string]string{"memory": "256", "cores": "2", "snaptime": "1767323045"}, nil
}

func (r disksRole) DescribeSnapshot(_ context.Context, id model.VMID, name, description string) error {
	return r.f.call("Snapshots.DescribeSnapshot", "%d %s %s", id, name, description)
}

// task notes a change and makes its task.
func (r disksRole) task(ctx context.Context, typ string, id model.VMID, method, format string, args ...any) (string, error) {
	if err := r.f.exists(id); err != nil {
		return "", err
	}
	if err := r.f.call(method, format, args...); err != nil {
		return "", err
	}
	return r.f.task(ctx, typ, id, false), nil
}

func (r disksRole) CreateSnapshot(ctx context.Context, id model.VMID, q api.SnapshotRequest) (string, error) {
	return r.task(ctx, "qmsnapshot", id, "Snapshots.CreateSnapshot", "%d %+v", id, q)
}

func (r disksRole) DeleteSnapshot(ctx context.Context, id model.VMID, name string, force bool) (string, error) {
	return r.task(ctx, "qmdelsnapshot", id, "Snapshots.DeleteSnapshot", "%d %s force %t", id, name, force)
}

func (r disksRole) Rollback(ctx context.Context, id model.VMID, name string, start bool) (string, error) {
	return r.task(ctx, "qmrollback", id, "Snapshots.Rollback", "%d %s start %t", id, name, start)
}

func (r disksRole) ResizeDisk(ctx context.Context, id model.VMID, q api.ResizeDiskRequest) (string, error) {
	if q.SkipLock {
		q.Size += " skiplock"
	}
	return r.task(ctx, "resize", id, "Disks.ResizeDisk", "%d %s %s digest %s", id, q.Disk, q.Size, q.Digest)
}

func (r disksRole) ReassignDisk(ctx context.Context, id model.VMID, q api.ReassignDiskRequest) (string, error) {
	if q.Check {
		return "", r.f.fail("Disks.CheckMove")
	}
	return r.task(ctx, "qmmove", id, "Disks.ReassignDisk", "%d %+v", id, q)
}

// MoveDisk changes the guest's configuration, too, unless such tasks fail.
func (r disksRole) MoveDisk(ctx context.Context, id model.VMID, q api.MoveDiskRequest) (string, error) {
	if q.Check {
		return "", r.f.fail("Disks.CheckMove")
	}
	r.f.Change(func() {
		if conf := r.f.Configs[id]; r.f.TaskFails["qmmove"] == "" && q.Storage != "" && conf.Values[q.Disk] != "" {
			_, name, _ := strings.Cut(conf.Values[q.Disk], ":")
			conf.Values = maps.Clone(conf.Values) // somebody may read it
			conf.Values[q.Disk] = q.Storage + ":" + name
			r.f.Configs[id] = conf
		}
	})
	return r.task(ctx, "qmmove", id, "Disks.MoveDisk", "%d %+v", id, q)
}

func (r disksRole) ExportDisk(ctx context.Context, id model.VMID, q api.ExportDiskRequest) (string, error) {
	return r.task(ctx, "qmexport", id, "Disks.ExportDisk", "%d %+v", id, q)
}

func (r disksRole) Clone(ctx context.Context, id model.VMID, q api.CloneRequest) (string, error) {
	return r.task(ctx, "qmclone", id, "Disks.Clone", "%d %+v", id, q)
}

func (r disksRole) MakeTemplate(ctx context.Context, id model.VMID, disk string) (string, error) {
	return r.task(ctx, "qmtemplate", id, "Disks.MakeTemplate", "%d %s", id, disk)
}

func (r disksRole) SuspendToDisk(ctx context.Context, id model.VMID, storage string) (string, error) {
	return r.task(ctx, "qmsuspend", id, "Disks.SuspendToDisk", "%d %s", id, storage)
}

func (r disksRole) Unlock(ctx context.Context, id model.VMID) (string, error) {
	return r.task(ctx, "qmunlock", id, "Disks.Unlock", "%d", id)
}

func (r disksRole) Rescan(_ context.Context, id model.VMID, _ bool) ([]string, error) {
	if id != 100 {
		return nil, r.f.exists(id)
	}
	return []string{"added unreferenced volume nas:100/vm-100-disk-7.raw as an unused disk"}, nil
}
