package replication

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

// followInterval is how often a waiting task polls the running sync.
const followInterval = 100 * time.Millisecond

// syncProgress is the progress of a sync.
type syncProgress struct {
	number      int // counts the phases, since one can follow another of the same name
	phase       string
	done, total int64
}

// withProgressRecorder returns a context that records the progress of a scheduled sync for
// [Scheduler.claimWithProgress].
func (r *Scheduler) withProgressRecorder(ctx context.Context, id model.VMID) context.Context {
	change := func(f func(syncProgress) syncProgress) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.progress[id] = f(r.progress[id])
	}
	ctx = storage.WithPhases(ctx, func(phase string) {
		change(func(s syncProgress) syncProgress { return syncProgress{number: s.number + 1, phase: phase} })
	})
	return storage.WithProgress(ctx, func(done, total int64) {
		change(func(s syncProgress) syncProgress { return syncProgress{s.number, s.phase, done, total} })
	})
}

// claimWithProgress waits until it can claim a job's guest, and meanwhile reports the progress of the guest's running
// sync. limit is passed to claimWithin.
func (r *Scheduler) claimWithProgress(
	ctx context.Context, job pveconf.Replication, limit int,
) (free func(), err error) {
	for shown := 0; ; wait.Sleep(ctx, followInterval) {
		if free, err = r.claimWithin(job, limit); err == nil || ctx.Err() != nil {
			return free, err
		}
		r.mu.Lock()
		s, ok := r.progress[job.Guest]
		r.mu.Unlock()
		if !ok {
			continue
		}
		if s.number != shown {
			shown = s.number
			storage.Phase(ctx, s.phase)
		}
		storage.Progress(ctx, s.done, s.total)
	}
}
