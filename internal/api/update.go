package api

import (
	"context"

	"sauh.dev/sauh/internal/core/rollout"
)

// ClusterUpdates updates and reboots the nodes one at a time.
type ClusterUpdates interface {
	// PlanUpdate asks every node what an update would do. It changes nothing.
	PlanUpdate(ctx context.Context, o rollout.UpdateOptions) rollout.UpdatePlan
	// LastUpdate returns the running or latest update. Its state is "" if there has been none.
	LastUpdate() rollout.Update
	// StartUpdate returns once the update is recorded. It refuses a plan with blockers.
	StartUpdate(ctx context.Context, o rollout.UpdateOptions) error
	// ResumeUpdate repeats the step at which the update has failed. shutdown is as in rollout.UpdateOptions.
	ResumeUpdate(ctx context.Context, shutdown bool) error
	CancelUpdate(ctx context.Context) error
}
