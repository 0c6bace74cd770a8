package rest

import (
	"context"
	"net/http"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// AwaitTask waits for a task for the number of seconds in the parameter named delayParam. It returns nil if the task
// succeeded, an error that starts with errorPrefix if it failed, and otherwise the task's ID.
func AwaitTask(ctx context.Context, tasks api.Tasks, c *Call, upid, delayParam, errorPrefix string) (any, error) {
	if !c.Args.Has(delayParam) {
		return upid, nil
	}
	waitCtx, cancel := context.WithTimeout(ctx, time.Duration(c.Args.Int(delayParam, 1))*time.Second)
	defer cancel()
	t, err := pollTask(waitCtx, tasks, upid)
	switch {
	case err != nil || t.End == 0:
		return upid, nil //nolint:nilerr // the task continues, and the client can look it up
	case model.TaskFailed(t.ExitStatus):
		return nil, Errorf(http.StatusInternalServerError, "%s%s", errorPrefix, t.ExitStatus)
	}
	return nil, nil
}

// FinishTask waits until a task has ended, and returns its failure as an error.
func FinishTask(ctx context.Context, tasks api.Tasks, upid string) error {
	t, err := pollTask(ctx, tasks, upid)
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

// pollTask polls a task until it has finished or ctx is done.
func pollTask(ctx context.Context, tasks api.Tasks, upid string) (model.Task, error) {
	ticker := time.NewTicker(100 * time.Millisecond)
	defer ticker.Stop()
	for {
		t, err := tasks.Task(ctx, upid)
		if err != nil || t.End != 0 {
			return t, err
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return t, nil
		}
	}
}
