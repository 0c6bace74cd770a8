package journal

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// ErrPostponed is returned by a recovery function that cannot start yet, for example because the guest is locked or
// the node has no quorum. It is called again after the interval, and nothing is logged.
var ErrPostponed = errors.New("the recovery is postponed")

// Policy says how recovery functions are repeated.
type Policy struct {
	// Interval is the time between rounds.
	Interval time.Duration
	// MaxBackoff limits the pause between attempts at one job, which doubles from Interval. With zero, each round makes
	// an attempt.
	MaxBackoff time.Duration
	// Log gets Warning for each attempt that fails. It may be nil if the recovery functions log for themselves, and
	// return only nil or ErrPostponed.
	Log     *slog.Logger
	Warning string
}

// warn logs a failed attempt, unless it was only interrupted.
func (p Policy) warn(ctx context.Context, job Job, err error) {
	if err != nil && ctx.Err() == nil {
		p.Log.Warn(p.Warning, "vmid", job.Guest, "record", job.Name, "err", err)
	}
}

// Job is the recovery of one operation.
type Job struct {
	// Name identifies the job from round to round, and in the log.
	Name    string
	Guest   model.VMID
	Recover func(context.Context) error
}

// Jobs returns a job for each entry.
func (j Journal[T]) Jobs(f func(context.Context, Entry[T]) error) (jobs []Job) {
	for _, e := range j.Entries() {
		jobs = append(jobs, Job{e.Path, e.Guest, func(ctx context.Context) error { return f(ctx, e) }})
	}
	return jobs
}

// Replay runs the jobs that pending lists, one after another, in rounds until ctx is done. A job is finished when
// pending no longer lists it, regardless of its result.
func Replay(ctx context.Context, p Policy, pending func() []Job) {
	type backoff struct {
		until time.Time
		pause time.Duration
	}
	var previous map[string]backoff
	for ; ctx.Err() == nil; wait.Sleep(ctx, p.Interval) {
		current := map[string]backoff{}
		for _, job := range pending() {
			b := previous[job.Name]
			if !time.Now().Before(b.until) {
				if err := job.Recover(ctx); !errors.Is(err, ErrPostponed) {
					p.warn(ctx, job, err)
					b.pause = min(max(2*b.pause, p.Interval), p.MaxBackoff)
					b.until = time.Now().Add(b.pause)
				}
			}
			current[job.Name] = b
		}
		previous = current
	}
}

// ReplayExisting makes one attempt at each entry that exists now, concurrently, and returns when all attempts have been
// made or ctx is done. A postponed attempt is repeated. It is meant for operations that leave an entry behind only if
// the agent crashes.
func (j Journal[T]) ReplayExisting(ctx context.Context, p Policy, f func(context.Context, Entry[T]) error) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, job := range j.Jobs(f) {
		wg.Go(func() {
			for ; ctx.Err() == nil; wait.Sleep(ctx, p.Interval) {
				if err := job.Recover(ctx); !errors.Is(err, ErrPostponed) {
					p.warn(ctx, job, err)
					return
				}
			}
		})
	}
}
