package replication_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/agent/transfer/replication"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestATaskShowsTheProgressOfTheSyncThatItWaitsFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, job := replication.NewScheduler(replication.SchedulerDeps{}), pveconf.Replication{ID: "100-0", Guest: 100}
		finish := testutil.Value(r.Claim(job))(t)
		scheduled := r.WithProgressRecorder(t.Context(), job.Guest)
		storage.Phase(scheduled, model.PhaseReplicate)
		storage.Progress(scheduled, 3, 8)
		time.AfterFunc(time.Second, finish)

		var phase string
		var bytes [2]int64
		task := storage.WithPhases(t.Context(), func(p string) { phase = p })
		task = storage.WithProgress(task, func(done, total int64) { bytes = [2]int64{done, total} })
		testutil.Value(r.ClaimWithProgress(task, job))(t)()
		if phase != model.PhaseReplicate || bytes != [2]int64{3, 8} {
			t.Errorf("the task showed %v in phase %q", bytes, phase)
		}
	})
}

func TestOnlyMigrationWaitsForSlowLogReplay(t *testing.T) {
	for _, await := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := storage.WithStallTimeout(t.Context(), storage.StallTimeout)
			defer cancel()
			applied := time.After(time.Hour + time.Second)
			err := (&replication.ReplicaTarget{Await: await}).Call(ctx, func(ctx context.Context) error {
				select {
				case <-applied:
					return nil
				case <-ctx.Done():
					return model.ErrBusy
				}
			})
			if errors.Is(err, model.ErrBusy) == await {
				t.Errorf("await %v: %v", await, err)
			}
		})
	}
}
