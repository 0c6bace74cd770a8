package guest

import (
	"sync"
	"time"
)

// wordLasts is how long a QEMU's word that it runs its guest counts, if it tells of nothing else meanwhile. The beacons look four times a second, and to ask
// each of twenty guests each time was a part of what an agent costs at rest.
const wordLasts = 5 * time.Second

// RunStateCache is what a QEMU said last of whether it runs its guest. It is no proof for a guest with which something is being done: an event
// that says otherwise may be on its way. The zero value has no word.
type RunStateCache struct {
	mu    sync.Mutex
	turn  int           // rises with each event; guarded by mu
	until time.Duration // on the node's boot clock; guarded by mu
}

// Running reports whether the guest runs by the last word, at now.
func (w *RunStateCache) Running(now time.Duration) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return now < w.until
}

// BeginQuery begins a question. heard takes in that the answer was yes, as of when it was asked, unless something happened meanwhile.
func (w *RunStateCache) BeginQuery() (heard func(at time.Duration)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	turn := w.turn
	return func(at time.Duration) {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.turn == turn {
			w.until = at + wordLasts
		}
	}
}

// Invalidate voids the last word.
func (w *RunStateCache) Invalidate() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.turn++
	w.until = 0
}
