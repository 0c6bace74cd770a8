package diskadmin

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
)

// These give the package's external tests, which use the agenttest fixture, access to its internals.

func (g *Service) LockBoth(id model.VMID, clone model.VMID) (func(), error) {
	return g.lockBoth(id, clone)
}

func (g *Service) Reconcile(ctx context.Context, id model.VMID) error { return g.reconcile(ctx, id) }
