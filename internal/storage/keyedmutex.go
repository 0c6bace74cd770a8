package storage

import (
	"context"
	"sync"
)

// KeyedMutex serializes operations that have the same key. All drivers of a storage share one. The zero value is ready
// to use.
type KeyedMutex struct {
	mu   sync.Mutex
	held map[string]chan struct{} // by key, closed on release; guarded by mu
}

// Acquire blocks until it holds the lock for key, or returns ctx's error. done releases the lock.
func (t *KeyedMutex) Acquire(ctx context.Context, key string) (done func(), err error) {
	for {
		ended, acquired := t.try(key)
		if acquired {
			return func() { t.release(key) }, nil
		}
		select {
		case <-ended:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// try acquires the lock if it is free. Otherwise it returns a channel that is closed on release.
func (t *KeyedMutex) try(key string) (ended <-chan struct{}, acquired bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if ended, taken := t.held[key]; taken {
		return ended, false
	}
	if t.held == nil {
		t.held = map[string]chan struct{}{}
	}
	t.held[key] = make(chan struct{})
	return nil, true
}

func (t *KeyedMutex) release(key string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	close(t.held[key])
	delete(t.held, key)
}
