package apitest

import (
	"context"
	"maps"
	"path"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// restoresRole has the same guest in every backup: one with a disk on nas, and the overrides of the request.
type restoresRole struct{ f *Fake }

func savedGuest(kind model.GuestKind, storage string) api.RestorePlan {
	if storage == "" {
		storage = "nas"
	}
	if kind == model.CT {
		return api.RestorePlan{Kind: kind, Values: map[string]string{"rootfs": storage + ":1", "unprivileged": "1"}}
	}
	return api.RestorePlan{Kind: kind, Values: map[string]string{"memory": "512", "scsi0": storage + ":1"}}
}

func (r restoresRole) RestoreBackup(ctx context.Context, q api.GuestRestoreRequest) (string, error) {
	p := savedGuest(q.Kind, q.Storage)
	if r.f.exists(q.VMID) == nil {
		if !q.Force {
			return "", model.Errorf(model.ErrExists, "unable to restore %s %s - it already exists", q.Kind.Noun(), q.VMID)
		}
		p.Replaced = savedGuest(q.Kind, "").Values
		r.f.Change(func() { maps.Copy(p.Replaced, r.f.SinceBackup) })
	}
	maps.Copy(p.Values, q.Params)
	if err := q.Authorize(ctx, p); err != nil {
		return "", err
	}
	err := r.f.call("Restores.RestoreBackup",
		"%s %d from %s %s storage %q pool %q force %t unique %t start %t HA %t limit %d",
		q.Kind.Noun(), q.VMID, q.Archive, sorted(q.Params), q.Storage, q.Pool, q.Force, q.Unique, q.Start, q.HAManaged,
		q.Bandwidth.KiB)
	return r.f.task(ctx, q.Kind.TaskType("restore"), q.VMID, false), err
}

func (r restoresRole) VerifyBackup(ctx context.Context, q api.VerifyRequest) (string, error) {
	if q.Boot {
		if err := q.Authorize(ctx, savedGuest(model.VM, q.Storage)); err != nil {
			return "", err
		}
	}
	err := r.f.call("Restores.VerifyBackup", "%s boot %t timeout %s storage %q", q.Volume, q.Boot, q.Timeout, q.Storage)
	return r.f.task(ctx, "verify", 100, false), err
}

func (r restoresRole) BackupConfig(_ context.Context, archive string) (string, error) {
	err := r.f.call("Restores.BackupConfig", "%s", archive)
	if strings.Contains(path.Base(archive), "lxc") {
		return "rootfs: nas:200/vm-200-disk-0.raw,size=1G\nunprivileged: 1\n", err
	}
	return "memory: 512\nscsi0: nas:100/vm-100-disk-0.raw,size=1G\n#qmdump#map:scsi0:drive-scsi0:nas:raw:\n", err
}
