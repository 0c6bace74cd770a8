package files

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/storage"
)

// Turn lets the calls of a [Source] run one at a time.
type Turn chan struct{}

// NewTurn returns a Turn that is free.
func NewTurn() Turn { return make(Turn, 1) }

// Take waits for the turn. Waiting counts as progress, because the holder has a stall timeout of its own.
func (t Turn) Take(ctx context.Context) error {
	for {
		select {
		case t <- struct{}{}:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(time.Second):
			storage.Advanced(ctx)
		}
	}
}

// Release frees the turn.
func (t Turn) Release() { <-t }
