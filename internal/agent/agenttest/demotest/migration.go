package demotest

import (
	"context"
	"sync/atomic"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// Progress is what [Node.ShowProgress] reports.
func Progress() []model.Progress {
	copying := model.Progress{Phase: "copy", TotalBytes: 512 << 20, DirtyBytesPerSec: 10 << 20}
	first, second := copying, copying
	first.Round, first.TransferredBytes, first.RemainingBytes, first.ExpectedDowntimeMS = 1, 64<<20, 448<<20, 300
	second.Round, second.TransferredBytes, second.RemainingBytes, second.ExpectedDowntimeMS = 2, 520<<20, 1<<20, 12
	return []model.Progress{
		{Phase: "prepare"},
		first, second,
		{Phase: "done", Round: 2, TransferredBytes: 521 << 20, TotalBytes: 512 << 20, DowntimeMS: 11, TotalMS: 790},
	}
}

// ShowProgress makes the next task look like a live migration that advances by one step of [Progress] with each
// request for its status, however fast the machine is. Call it before a server gets n.Backend.
func (n *Node) ShowProgress() { n.Backend.Tasks = &progress{Tasks: n.Backend.Tasks} }

type progress struct {
	api.Tasks
	requests atomic.Int32
}

func (p *progress) Task(ctx context.Context, upid string) (model.Task, error) {
	t, err := p.Tasks.Task(ctx, upid)
	steps, step := Progress(), int(p.requests.Add(1))-1
	t.Progress = &steps[min(step, len(steps)-1)]
	if step < len(steps) {
		t.End, t.ExitStatus = 0, ""
	}
	t.Rounds = []model.MigrationRound{
		{Round: 1, Phase: "precopy", Pages: 131072, Bytes: 520 << 20, DirtyBytesPerSec: 10 << 20, MS: 760},
		{Round: 2, Phase: "switchover", Pages: 256, Bytes: 1 << 20, MS: 19},
	}
	return t, err
}

// StallMigrations makes each migration a task that runs until it is cancelled. Call it before a server gets n.Backend.
func (n *Node) StallMigrations() { n.Backend.Guests = stalled{n.Backend.Guests, n} }

type stalled guests

func (s stalled) Migrate(ctx context.Context, id model.VMID, _ api.MigrateRequest) (string, error) {
	return s.n.Agent.Tasks.Start(ctx, "qmigrate", id.String(), untilCancelled)
}

func untilCancelled(ctx context.Context, _ *task.Task) error {
	<-ctx.Done()
	return ctx.Err()
}
