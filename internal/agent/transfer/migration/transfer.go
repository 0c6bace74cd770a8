package migration

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// transfer moves a guest and its local volumes to a node without migrating a process. The migration record
// (model.Intent) keeps the guest from being started meanwhile, and [Leftovers] decides which of the two copies of each
// volume stays.
type transfer struct {
	*Source
	id     model.VMID
	target string
	task   *task.Task
	// bandwidth is in bytes per second; 0 is no limit.
	bandwidth int64

	intent  int64             // the migration record's revision; 0 before writeIntent
	volumes map[string]string // maps the source's volume IDs to the target's
}

func (d *Source) newTransfer(id model.VMID, target string, bandwidth int64, t *task.Task) *transfer {
	return &transfer{Source: d, id: id, target: target, task: t, bandwidth: bandwidth, volumes: map[string]string{}}
}

func (x *transfer) protocol() qemumigrate.Deps { return x.deps(func(model.VMID, string) {}) }

// writeIntent writes the migration record, without which the target accepts no volume. It is idempotent.
func (x *transfer) writeIntent(ctx context.Context) (err error) {
	if x.intent == 0 {
		x.intent, err = x.protocol().BeginOffline(ctx, qemumigrate.Request{
			VMID: x.id, Target: x.target, Task: x.task.UPID(),
		})
	}
	return err
}

// transferAll gives the target the volumes that it does not have yet. No process may have them open.
func (x *transfer) transferAll(ctx context.Context, disks []qemumigrate.Disk) error {
	for _, d := range disks {
		if x.volumes[d.Volume] != "" {
			continue
		}
		if err := x.writeIntent(ctx); err != nil {
			return err
		}
		volume, err := x.transferVolume(ctx, x.id, x.target, d, x.bandwidth, x.task)
		if err != nil {
			if set, storagesErr := x.Storages.Cached(); storagesErr == nil && !d.Unused {
				err = set.ExplainMissing(ctx, d.Volume, err)
			}
			return err
		}
		x.volumes[d.Volume] = volume
	}
	return nil
}

// commit transfers the remaining volumes of the stopped guest, and then its ownership.
func (x *transfer) commit(ctx context.Context, disks []qemumigrate.Disk) error {
	if err := x.recordLeftovers(x.id, disks, false); err != nil {
		return err
	}
	if err := x.transferAll(ctx, disks); err != nil {
		return err
	}
	if err := x.moveConfigFile(ctx, x.id, x.target, x.intent, x.volumes); err != nil {
		return err
	}
	if err := x.recordLeftovers(x.id, disks, true); err != nil {
		x.task.Logf("WARN: unused volumes also remain on this node: %v", err)
	}
	return nil
}

// abort deletes the migration record after a failure. If it cannot, [Target.ResolveInterrupted] does so later.
func (x *transfer) abort(ctx context.Context) {
	if x.intent == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), x.Storages.Timeout())
	defer cancel()
	if err := x.protocol().AbortOffline(ctx, x.id, x.intent); err != nil && !errors.Is(err, store.ErrConflict) {
		x.task.Logf("WARN: the guest cannot be started until the migration is rolled back: %v", err)
	}
}

// cleanUp deletes the volumes that the guest no longer has on this node, and after a failure those on the target.
func (x *transfer) cleanUp(ctx context.Context, failure error) {
	if err := x.Leftovers.clear(ctx, x.id, x.task.Logf); err != nil {
		x.task.Logf("NOTE: %v; will retry", err)
	}
	if failure == nil || x.intent == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), x.Storages.Timeout())
	defer cancel()
	if _, err := x.Peers.Call[struct{}](ctx, x.target, clearPath, x.id); err != nil {
		x.task.Logf("NOTE: node %s deletes the incomplete copies later: %v", x.target, err)
	}
}
