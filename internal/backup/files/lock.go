package files

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/storage"
)

// Lock is a cancellable mutex that serializes the calls of a [Source].
type Lock chan struct{}

// NewLock returns an unlocked Lock.
func NewLock() Lock { return make(Lock, 1) }

// Take waits for the lock. Waiting counts as progress, because the holder has a stall timeout of its own.
func (t Lock) Take(ctx context.Context) error {
	for {
		select {
		case t <- struct{}{}:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(time.Second):
			storage.ResetStallTimeout(ctx)
		}
	}
}

// Release releases the lock.
func (t Lock) Release() { <-t }
