package nodedisks

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// runSlowly runs a task with the given number of programs. Each takes the given minutes, and calls tick once a minute.
func runSlowly(t *testing.T, programs, minutes int, tick func(context.Context)) error {
	tasks := testutil.Value(task.Open(t.Context(), t.TempDir(), func() string { return "n1" },
		slog.New(slog.DiscardHandler)))(t)
	defer tasks.Stop(context.Canceled)
	d := New(Deps{Tasks: tasks})
	d.output = func(ctx context.Context, _ ...string) ([]byte, error) {
		for range minutes {
			select {
			case <-ctx.Done():
				return nil, context.Cause(ctx)
			case <-time.After(time.Minute):
				tick(ctx)
			}
		}
		return nil, nil
	}
	work := func(ctx context.Context, running *task.Task) (err error) {
		for i := 0; i < programs && err == nil; i++ {
			err = d.run(ctx, running, "mkfs.ext4")
		}
		return err
	}
	upid, err := d.start(t.Context(), "dircreate", "files", func(context.Context) (step, error) { return work, nil })
	testutil.Must(t, err)
	return tasks.Wait(t.Context(), upid)
}

func TestTaskDoesNotTimeOutWhileItMakesProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if err := runSlowly(t, 1, 120, storage.ResetStallTimeout); err != nil {
			t.Errorf("one program with continuous output: %v", err)
		}
		if err := runSlowly(t, 40, 1, func(context.Context) {}); err != nil {
			t.Errorf("many programs: %v", err)
		}
	})
}

func TestAStalledTaskFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		err := runSlowly(t, 1, 10, func(context.Context) {})
		if err == nil || !strings.Contains(err.Error(), "no progress") {
			t.Errorf("got %v", err)
		}
	})
}
