package worker

import (
	"context"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/archive"
	"sauh.dev/sauh/internal/backup/repo"
)

func open(ctx context.Context, at backup.Location) (backup.Target, error) {
	switch {
	case at.Repository != nil:
		return repo.Open(ctx, *at.Repository)
	case at.Dump != "":
		return archive.Open(at.Dump)
	}
	return nil, errNoTarget
}

// Init implements backup.Engine.
func (Local) Init(ctx context.Context, at backup.Location) error {
	if at.Repository != nil {
		return repo.Init(ctx, *at.Repository)
	}
	return with(ctx, at, func(backup.Target) error { return nil })
}
