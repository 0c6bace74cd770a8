package hacontrol

import (
	"context"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// releaseExited removes the cgroups of exited guests from the guard (the node's self-fencing daemon), until ctx is
// done. The guard refuses that while the node has no lease, so a guest that exits at such a time leaves its cgroup
// behind. That cgroup would keep HA from reassigning the guest to another node, and could make the watchdog reset this
// one.
func (w *Worker) releaseExited(ctx context.Context) {
	for ; ctx.Err() == nil; wait.Sleep(ctx, w.Params.NoQuorumPoll) {
		if _, valid := w.Lease.Valid(); !valid {
			continue
		}
		for name, alive := range w.Guard.Guarded() {
			id, err := model.ParseVMID(name)
			if err != nil || !alive || !w.Processes.Exited(id) || w.Locks.IsHeld(id) {
				continue
			}
			// skip a locked guest, which may be starting
			if unlock, err := w.Locks.TryLock(id, guest.LockUnprotect); err == nil {
				if w.Processes.Exited(id) {
					w.Processes.Unguard(ctx, id)
				}
				unlock()
			}
		}
	}
}
