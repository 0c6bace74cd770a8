package storage

import (
	"context"
	"sync"
	"time"
)

// grace is how long the caller waits for an operation whose time is over to clear up. That takes milliseconds unless the storage itself hangs.
const grace = 300 * time.Millisecond

// overdue is how long an operation that nobody waits for any more may take before its storage counts as one that hangs: as long as the least patient ask.
const overdue = 2 * time.Second

// Waits are the operations that nobody waits for any more, and that the kernel has not let go of: each holds a thread, of which a Go program may have 10,000. Drivers of
// one storage share them, whoever made the drivers. The zero value is ready, and nil knows of none.
type Waits struct {
	mu    sync.Mutex
	since map[string]time.Time // by storage and kind of operation, when the last that was given up began; guarded by mu
}

// hang says whether an operation of that kind is stuck.
func (w *Waits) hang(kind string) bool {
	if w == nil {
		return false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	began, stuck := w.since[kind]
	return stuck && time.Since(began) >= overdue
}

// givenUp notes an operation until it ends, which closes ended.
func (w *Waits) givenUp(kind string, began time.Time, ended <-chan struct{}) {
	if w == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.since == nil {
		w.since = map[string]time.Time{}
	}
	if _, stuck := w.since[kind]; stuck { // the first tells how long it lasts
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

// Within runs f and returns when ctx is done, even if the kernel still waits for a storage that hangs: then with what silent makes of ctx's error, while f
// goes on by itself. So f looks at ctx before it leaves anything.
func Within[T any](ctx context.Context, f func() (T, error), silent func(cause error) error) (T, error) {
	return WithinOne(ctx, nil, "", f, silent)
}

// errHangs is why an operation was not begun.
type errHangs struct{}

func (errHangs) Error() string { return "an earlier request is still blocked" }

// WithinOne is Within for one storage and kind of operation: while one hangs that nobody waits for any more, others are not begun, and are told at once.
func WithinOne[T any](ctx context.Context, w *Waits, kind string, f func() (T, error), silent func(cause error) error) (T, error) {
	type result struct {
		value T
		err   error
	}
	var none T
	if w.hang(kind) {
		return none, silent(errHangs{})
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
	timer := time.NewTimer(grace)
	defer timer.Stop()
	select {
	case r := <-results:
		return r.value, r.err
	case <-timer.C:
		w.givenUp(kind, began, ended)
		return none, silent(ctx.Err())
	}
}
