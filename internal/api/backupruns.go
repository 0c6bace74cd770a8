package api

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
)

// BackupRuns backs up the guests of this node.
type BackupRuns interface {
	// SelectBackups returns the selected guests that are on this node. It returns ErrNotFound for an unknown pool, and
	// if s names a single guest that is not on this node. If s names several guests, those that do not exist are
	// included, so that their backups fail without preventing the others.
	SelectBackups(ctx context.Context, s vzdump.Selection) ([]model.VMID, error)
	// Run starts a task that backs up the guests that o selects.
	Run(ctx context.Context, o vzdump.Options) (upid string, err error)
}
