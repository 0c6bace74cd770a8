package worker

import (
	"context"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/archive"
	"sauh.dev/sauh/internal/backup/repo"
	"sauh.dev/sauh/internal/core/model"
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
	return withTarget(ctx, at, func(backup.Target) error { return nil })
}

// CheckPassword implements backup.Engine.
func (Local) CheckPassword(ctx context.Context, at backup.Location) error {
	if at.Repository == nil {
		return errNoPassword
	}
	return repo.CheckPassword(ctx, *at.Repository)
}

// ChangePassword implements backup.Engine.
func (Local) ChangePassword(ctx context.Context, at backup.Location, password string) error {
	if at.Repository == nil {
		return errNoPassword
	}
	return repo.ChangePassword(ctx, *at.Repository, password)
}

var errNoPassword = model.Errorf(model.ErrInvalid, "only a repository has a password")
