package launch

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// AwaitLogin runs the last step of a launch for a running VM.
func (s *Service) AwaitLogin(ctx context.Context, l api.Launch, t *task.Task) string {
	j := &job{Service: s, Launch: l, task: t, id: l.Guest.VMID, kind: model.VM, hasSSH: !l.Image.NoSSH}
	return j.awaitLogin(ctx)
}

// Finish is AwaitLogin with the task's result.
func (s *Service) Finish(ctx context.Context, id model.VMID, t *task.Task) error {
	return (&job{Service: s, task: t, id: id, kind: model.VM, hasSSH: true}).finish(ctx)
}

// RenewClaimsEvery changes the interval of renewals.
func (s *Service) RenewClaimsEvery(d time.Duration) { s.renewal = d }
