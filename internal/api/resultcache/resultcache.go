// Package resultcache caches the latest result of an expensive query that many clients request.
//
// At most one query runs at a time, and at most one per [FreshFor]. A result can be as old as [MaxAge], so do not base
// decisions on it.
//
// Start reading with [Cache.Get].
package resultcache

import (
	"context"
	"sync"
	"time"
)

const (
	// FreshFor is the age up to which a result is returned without a new query.
	FreshFor = time.Second
	// MaxAge is the age at which a result is no longer returned.
	MaxAge = 10 * time.Second
	// RefreshWait is how long Get waits for a newer result while it has a usable one: too short to notice.
	RefreshWait = 10 * time.Millisecond
	// RefreshDelay postpones a background query that is slower than RefreshWait, so that the caller can first process
	// the previous result.
	RefreshDelay = 100 * time.Millisecond
)

// Cache holds the latest result of one query. The zero value is ready to use. It is safe for concurrent use.
type Cache[T any] struct {
	mu      sync.Mutex
	last    T
	queried time.Time // when the query for last started; zero for never
	took    time.Duration
	next    *flight[T]
}

// flight is a query in progress.
type flight[T any] struct {
	done   chan struct{}
	result T
	err    error
}

// Get returns the cached result if valid accepts it, and otherwise the result of query. query continues after ctx is
// cancelled, for later callers, so it must time out on its own. The result is shared and must not be modified.
func (a *Cache[T]) Get(ctx context.Context, valid func(T) bool, query func(context.Context) (T, error)) (T, error) {
	for {
		a.mu.Lock()
		last, age, slow := a.last, time.Since(a.queried), a.took > RefreshWait
		usable := !a.queried.IsZero() && age < MaxAge && valid(last)
		if usable && age < FreshFor {
			a.mu.Unlock()
			return last, nil
		}
		next, startsQuery := a.next, a.next == nil
		if startsQuery {
			next = &flight[T]{done: make(chan struct{})}
			a.next = next
			delay := time.Duration(0)
			if usable && slow {
				delay = RefreshDelay
			}
			go a.refresh(context.WithoutCancel(ctx), next, query, delay)
		}
		a.mu.Unlock()
		if usable && (slow || !within(next.done, RefreshWait)) { // assume that a slow query stays slow
			return last, nil
		}
		select {
		case <-next.done:
		case <-ctx.Done():
			return last, ctx.Err()
		}
		if next.err != nil || startsQuery || valid(next.result) {
			return next.result, next.err
		}
	}
}

func (a *Cache[T]) refresh(
	ctx context.Context, next *flight[T], query func(context.Context) (T, error), delay time.Duration,
) {
	time.Sleep(delay)
	start := time.Now()
	next.result, next.err = query(ctx)
	a.mu.Lock()
	if a.next = nil; next.err == nil {
		a.last, a.queried, a.took = next.result, start, time.Since(start)
	}
	a.mu.Unlock()
	close(next.done)
}

// within reports whether done was closed before the timeout.
func within(done <-chan struct{}, timeout time.Duration) bool {
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-done:
		return true
	case <-timer.C:
		return false
	}
}
