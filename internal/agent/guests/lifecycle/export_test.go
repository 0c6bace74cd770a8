package lifecycle

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
)

// These give the package's external tests, which use the agenttest fixture, access to its internals.

var BootOrder = bootOrder

const (
	NodeShutdownTimeout = nodeShutdownTimeout
	StartTimeout        = startTimeout
	RecheckAfter        = recheckAfter
)

func (o *Power) ShutdownTimeout(id model.VMID, requested time.Duration, fallback time.Duration) time.Duration {
	return o.shutdownTimeout(id, requested, fallback)
}

type StartPlan = startPlan

var StartInOrder = startInOrder

var RetryStart = retryStart

func (s *Starter) Launch(
	ctx context.Context, id model.VMID, p startPlan, o guest.Ownership, term guest.Term, logf guest.Logf,
) error {
	return s.launch(ctx, Request{ID: id, Log: logf}, p, o, term)
}
