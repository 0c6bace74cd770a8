package storage

import (
	"context"
	"sync"
	"time"
)

// cleanupGracePeriod is how long the caller waits for a timed-out operation to clean up. That takes milliseconds unless
// the storage hangs.
const cleanupGracePeriod = 300 * time.Millisecond

// hungAfter is how long an abandoned operation may run before its storage counts as hung. It equals the shortest
// timeout of any caller.
const hungAfter = 2 * time.Second

// BlockedCalls tracks abandoned operations that are still blocked in the kernel. Each holds a thread, and Go allows
// 10,000 threads. All drivers of a storage share one. The zero value is ready to use, and nil tracks nothing.
type BlockedCalls struct {
	mu    sync.Mutex
	since map[string]time.Time // start time of the abandoned call, by storage and operation; guarded by mu
}

// isHung reports whether an abandoned operation of that kind has been running for hungAfter or longer.
func (w *BlockedCalls) isHung(kind string) bool {
	if w == nil {
		return false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	began, stuck := w.since[kind]
	return stuck && time.Since(began) >= hungAfter
}

// abandon records an operation until ended is closed.
func (w *BlockedCalls) abandon(kind string, began time.Time, ended <-chan struct{}) {
	if w == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.since == nil {
		w.since = map[string]time.Time{}
	}
	if _, stuck := w.since[kind]; stuck { // keep the earliest start time
		return
	}
	w.since[kind] = began
	go func() {
		<-ended
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.since[kind].Equal(began) {
			delete(w.since, kind)
		}
	}()
}

// CallOrAbandon runs f, but returns when ctx is done even if f is blocked on a hung storage. It then returns
// onTimeout(ctx.Err()) while f keeps running, so f must check ctx before it commits anything.
func CallOrAbandon[T any](ctx context.Context, f func() (T, error), onTimeout func(cause error) error) (T, error) {
	return CallUnlessHung(ctx, nil, "", f, onTimeout)
}

// errHung is the reason why an operation was not started.
type errHung struct{}

func (errHung) Error() string { return "an earlier request is still blocked" }

// CallUnlessHung is [CallOrAbandon], and also records an abandoned call in w under kind, which names the storage and
// the operation. While that call is hung, further calls of the same kind fail immediately.
func CallUnlessHung[T any](
	ctx context.Context, w *BlockedCalls, kind string, f func() (T, error), onTimeout func(cause error) error,
) (T, error) {
	type result struct {
		value T
		err   error
	}
	var none T
	if w.isHung(kind) {
		return none, onTimeout(errHung{})
	}
	began, results, ended := time.Now(), make(chan result, 1), make(chan struct{})
	go func() {
		defer close(ended)
		value, err := f()
		results <- result{value, err}
	}()
	select {
	case r := <-results:
		return r.value, r.err
	case <-ctx.Done():
	}
	timer := time.NewTimer(cleanupGracePeriod)
	defer timer.Stop()
	select {
	case r := <-results:
		return r.value, r.err
	case <-timer.C:
		w.abandon(kind, began, ended)
		return none, onTimeout(ctx.Err())
	}
}
