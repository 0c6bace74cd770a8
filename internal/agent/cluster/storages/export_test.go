package storages

import (
	"context"
	"io"

	"sauh.dev/sauh/internal/storage"
)

func (s *Service) ReceiveCopy(ctx context.Context, target string, stream io.Reader) (storage.Volume, error) {
	return s.receiveCopy(ctx, target, stream)
}

// These give the package's external tests, which use the agenttest fixture, access to its internals.

var CheckDistinct = checkDistinct

var SameVolumes = sameVolumes
