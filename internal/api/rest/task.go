package rest

import (
	"context"
	"net/http"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// AwaitTask waits for a task for the number of seconds in the parameter named delay. It returns nil if the task
// succeeded, an error prefixed with failed if it failed, and otherwise the task's ID.
func AwaitTask(ctx context.Context, tasks api.Tasks, c *Call, upid, delay, failed string) (any, error) {
	if !c.Args.Has(delay) {
		return upid, nil
	}
	late, cancel := context.WithTimeout(ctx, time.Duration(c.Args.Int(delay, 1))*time.Second)
	defer cancel()
	t, err := endOf(late, tasks, upid)
	switch {
	case err != nil || t.End == 0:
		return upid, nil //nolint:nilerr // it goes on, and who looks the task up will see
	case model.TaskFailed(t.ExitStatus):
		return nil, Errorf(http.StatusInternalServerError, "%s%s", failed, t.ExitStatus)
	}
	return nil, nil
}

// FinishTask waits until a task has ended, and returns its failure as an error.
func FinishTask(ctx context.Context, tasks api.Tasks, upid string) error {
	t, err := endOf(ctx, tasks, upid)
	switch {
	case err != nil:
		return err
	case t.End == 0:
		return ctx.Err()
	case model.TaskFailed(t.ExitStatus):
		return Errorf(http.StatusInternalServerError, "%s", t.ExitStatus)
	}
	return nil
}

// endOf looks at a task until it ended or ctx is done.
func endOf(ctx context.Context, tasks api.Tasks, upid string) (model.Task, error) {
	again := time.NewTicker(100 * time.Millisecond)
	defer again.Stop()
	for {
		t, err := tasks.Task(ctx, upid)
		if err != nil || t.End != 0 {
			return t, err
		}
		select {
		case <-again.C:
		case <-ctx.Done():
			return t, nil
		}
	}
}
