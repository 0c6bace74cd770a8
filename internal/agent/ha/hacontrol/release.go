package hacontrol

import (
	"context"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// releaseExited releases the cgroups of exited guests from the guard until ctx is done. The guard refuses that without
// a lease, so a guest that exits then leaves one behind. It would block the guest's handover, and could reset the node.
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
			if unlock, err := w.Locks.TryLock(id, guest.LockUnprotect); err == nil { // a start has the lock
				if w.Processes.Exited(id) {
					w.Processes.Unguard(ctx, id)
				}
				unlock()
			}
		}
	}
}
