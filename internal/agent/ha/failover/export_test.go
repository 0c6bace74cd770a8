package failover

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
)

// These give the package's external tests, which use the agenttest fixture, access to its internals.

func (f *Service) All() map[string]storecache.Record[model.Failover] { return f.all() }

func (f *Service) Reconcile(
	ctx context.Context, id model.VMID, lost string, rec storecache.Record[model.Failover],
) error {
	return f.reconcile(ctx, id, lost, rec)
}

func (f *Service) ReuseAnswersFor(d time.Duration) { f.reuseFor = d }
