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

// step is the progress of a sync.
type step struct {
	number      int // counts the phases, since one can follow another of the same name
	phase       string
	done, total int64
}

// observed records the progress of a scheduled sync for [Scheduler.follow].
func (r *Scheduler) observed(ctx context.Context, id model.VMID) context.Context {
	change := func(f func(step) step) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.steps[id] = f(r.steps[id])
	}
	ctx = storage.WithPhases(ctx, func(phase string) {
		change(func(s step) step { return step{number: s.number + 1, phase: phase} })
	})
	return storage.WithProgress(ctx, func(done, total int64) {
		change(func(s step) step { return step{s.number, s.phase, done, total} })
	})
}

// follow claims a job's guest when that is possible, and meanwhile reports the progress of its scheduled sync.
// limit is that of claimWithin.
func (r *Scheduler) follow(ctx context.Context, job pveconf.Replication, limit int) (free func(), err error) {
	for shown := 0; ; wait.Sleep(ctx, followInterval) {
		if free, err = r.claimWithin(job, limit); err == nil || ctx.Err() != nil {
			return free, err
		}
		r.mu.Lock()
		s, ok := r.steps[job.Guest]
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
