package guest

import (
	"sync"
	"time"
)

// runStateTTL is how long QEMU's report that its guest runs stays valid, unless an event arrives. Heartbeats sample
// four times a second, and querying twenty guests that often was a notable part of the idle node daemon's CPU time.
const runStateTTL = 5 * time.Second

// RunStateCache caches QEMU's last report that its guest is running. It is not reliable during an operation on the
// guest, because a contradicting event may be in flight. The zero value is empty.
type RunStateCache struct {
	mu         sync.Mutex
	generation int           // incremented by each event; guarded by mu
	until      time.Duration // on the node's boot clock; guarded by mu
}

// Running reports whether the cached state is still valid at now.
func (w *RunStateCache) Running(now time.Duration) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return now < w.until
}

// BeginQuery is called before QEMU is queried. If the guest is running, call confirm with the time of the query. That
// has no effect if the cache was invalidated in between.
func (w *RunStateCache) BeginQuery() (confirm func(at time.Duration)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	generation := w.generation
	return func(at time.Duration) {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.generation == generation {
			w.until = at + runStateTTL
		}
	}
}

// Invalidate empties the cache and voids the queries in progress.
func (w *RunStateCache) Invalidate() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.generation++
	w.until = 0
}
