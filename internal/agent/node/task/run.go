package task

import (
	"context"

	"sauh.dev/sauh/internal/api"
)

// RunTask implements api.TaskRunner.
func (ts *List) RunTask(ctx context.Context, typ string, f api.TaskFunc) (string, error) {
	return ts.Start(ctx, typ, "", func(ctx context.Context, t *Task) error { return f(ctx, t.Logf) })
}
