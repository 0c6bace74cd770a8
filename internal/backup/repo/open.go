package repo

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/backup"
)

// Init creates a repository in an empty location, or checks the password of the one that is there.
func Init(context.Context, backup.Repository) error { return errors.ErrUnsupported }

// Open opens an existing repository.
func Open(context.Context, backup.Repository) (backup.Target, error) { return nil, errors.ErrUnsupported }
