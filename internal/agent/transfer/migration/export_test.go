package migration

import (
	"context"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// These give the package's external tests, which use the agenttest fixture, access to its internals.

func (a *Target) Allocate(
	ctx context.Context, id model.VMID, disks []qemumigrate.Disk, content map[string][]byte,
) (map[string]string, error) {
	return a.allocate(ctx, id, disks, content)
}

func (a *Target) AdoptReplica(ctx context.Context, id model.VMID, x qemumigrate.Disk) (string, error) {
	return a.adoptReplica(ctx, id, x)
}

func (a *Target) CatchUp(p *qemuvm.VM) { a.restorePriorityLater(p) }

func (a *Target) Check(ctx context.Context, peer string, r CheckRequest) (CheckResponse, error) {
	return a.check(ctx, peer, r)
}

func (a *Target) Panicked(ctx context.Context, peer string, r panickedRequest) (struct{}, error) {
	return a.panicked(ctx, peer, r)
}

func (a *Target) ProtectIncoming(ctx context.Context, id model.VMID) error {
	return a.protectIncoming(ctx, id)
}

func (a *Target) StartIncoming(ctx context.Context, r qemumigrate.StartRequest) (qemumigrate.QEMU, error) {
	return a.startIncoming(ctx, r)
}

var LimitDiskSizes = limitDiskSizes

func (d *Source) Settings(
	r api.MigrateRequest, f state.Guest, p *qemuvm.VM, localDisks []qemumigrate.Disk,
) (migrate.Config, string, error) {
	return d.config(r, f, p, localDisks)
}

func (d *Source) LocalDisksToMigrate(
	ctx context.Context, f state.Guest, p *qemuvm.VM, set storages.Set, to string,
) ([]qemumigrate.Disk, error) {
	return d.localDisksToMigrate(ctx, f, p, set, to)
}

func (d *Source) NotifyPanic(
	ctx context.Context, id model.VMID, p *qemuvm.VM, target string, logf func(format string, args ...any),
) {
	d.notifyPanic(ctx, id, p, target, logf)
}

func (d *Source) RecordLeftovers(id model.VMID, disks []qemumigrate.Disk, committed bool) error {
	return d.recordLeftovers(id, disks, committed)
}

func (d *Source) RecheckDisks(
	ctx context.Context, f state.Guest, p *qemuvm.VM, to string, localDisks []qemumigrate.Disk,
) (state.Guest, error) {
	return d.recheckDisks(ctx, f, p, api.MigrateRequest{TargetStorage: to}, localDisks)
}

func (l *Queue) ShareMiB() int64 { return l.shareMiB() }

func (l *Leftovers) Add(id model.VMID, volume string) error { return l.add(id, volume) }

func (l *Leftovers) Clear(ctx context.Context, id model.VMID, logf func(string, ...any)) error {
	return l.clear(ctx, id, logf)
}

func (l *Leftovers) Volumes(id model.VMID) ([]string, error) { return l.volumes(id) }

var WithoutRelay = withoutRelay

var VolumeSize = volumeSize

var MigrationConfig = migrationConfig

func (m *Shared) Find(ctx context.Context, id model.VMID) (qemumigrate.QEMU, error) {
	return m.find(ctx, id)
}

type PanickedRequest = panickedRequest

const VolumePath = volumePath

func (d *Source) CheckSnapshots(f state.Guest, target string, disks []qemumigrate.Disk) error {
	return d.checkSnapshots(f, target, disks)
}

func (l *Leftovers) Create(
	ctx context.Context, id model.VMID, drv storage.Driver, on string,
	build func(context.Context) (storage.Volume, error),
) (storage.Volume, error) {
	return l.create(ctx, id, drv, qemumigrate.Disk{Storage: on}, build)
}

func (l *Leftovers) SetFinalMark(entry string, at storage.Mark) { l.setFinalMark(entry, at) }

func (l *Leftovers) ForgetReattached(ctx context.Context, id model.VMID, disks []qemumigrate.Disk) error {
	return l.forgetReattached(ctx, id, disks)
}

func (l *Leftovers) PruneLeftBehind(ctx context.Context) { l.pruneLeftBehind(ctx) }
