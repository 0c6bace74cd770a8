package failover

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/agent/node/mirror"
	"sauh.dev/sauh/internal/core/model"
)

// These give the package's external tests, which use the agenttest fixture, access to its internals.

func (f *Service) All() map[string]mirror.Record[model.Failover] { return f.all() }

func (f *Service) Follow(ctx context.Context, id model.VMID, lost string, rec mirror.Record[model.Failover]) error {
	return f.follow(ctx, id, lost, rec)
}

func (f *Service) ReuseAnswersFor(d time.Duration) { f.reuseFor = d }
