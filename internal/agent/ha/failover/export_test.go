package failover

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
)

// These give the package's external tests, which use the agenttest fixture, access to its internals.

func (f *Service) All() map[string]storecache.Record[model.Failover] { return f.records() }

func (f *Service) Reconcile(
	ctx context.Context, id model.VMID, failedNode string, rec storecache.Record[model.Failover],
) error {
	return f.reconcile(ctx, id, failedNode, rec)
}

func (f *Service) ReuseAnswersFor(d time.Duration) { f.reuseFor = d }
