package diskadmin

import (
	"context"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/storage"
)

// CopyAttached finds the guest of this node that runs with a volume, and copies the volume with
// disks.Service.CopyAttached.
func (g *Service) CopyAttached(
	ctx context.Context, volid string, a storage.Allocation, t *task.Task,
) (storage.Volume, error) {
	for _, f := range g.Files.List() {
		if f.Node != g.Node || g.Processes.Get(f.ID) == nil || pending.UsedBy(f.Config, volid) == "" {
			continue
		}
		unlock, err := g.Tasks.Locks.TryLock(f.ID, "copy of "+volid)
		if err != nil {
			return storage.Volume{}, err
		}
		v, err := g.Disks.CopyAttached(ctx, f.ID, volid, a, t.Logf)
		unlock()
		return v, err
	}
	return storage.Volume{}, model.Errorf(model.ErrNotFound, "no guest on %s runs with %s", g.Node, volid)
}
