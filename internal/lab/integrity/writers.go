package integrity

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"
)

// Load is the intensity of the workload.
type Load struct {
	// Writers is the number of parallel requests; at least one writer runs.
	Writers int
	// Rate limits the requests per second of all writers together. 0 is no limit.
	Rate int
	// NewClusters limits how many never-used clusters the writers allocate.
	NewClusters int
}

const (
	// writeTimeout ends the wait for a guest that may have lost power. The request counts as unacknowledged.
	writeTimeout = 10 * time.Second
	pollInterval = 20 * time.Millisecond
)

// Writers is a running workload.
type Writers struct {
	config Config
	cancel context.CancelFunc
	group  sync.WaitGroup

	mu           sync.Mutex
	layout       *layout
	history      *History
	busy         map[int64]bool // blocks of unacknowledged requests
	acknowledged int
}

// Start runs the writers until Stop is called or ctx is done. They reconnect after a pause or a restart of the guest.
func (d *Disk) Start(ctx context.Context, load Load) *Writers {
	ctx, cancel := context.WithCancel(ctx)
	d.layout.budget, d.layout.left = load.NewClusters, load.NewClusters
	w := &Writers{
		config: d.config, cancel: cancel, layout: d.layout, busy: map[int64]bool{},
		history: &History{run: d.layout.run, began: time.Now(), base: maps.Clone(d.state)},
	}
	interval := time.Microsecond
	if load.Rate > 0 {
		interval = max(interval, time.Second/time.Duration(load.Rate))
	}
	ticks := time.Tick(interval)
	for range max(load.Writers, 1) {
		w.group.Go(func() {
			for attempts := time.Tick(5 * pollInterval); ctx.Err() == nil; await(ctx, attempts) {
				w.write(ctx, ticks)
			}
		})
	}
	return w
}

func await(ctx context.Context, tick <-chan time.Time) bool {
	select {
	case <-ctx.Done():
	case <-tick:
	}
	return ctx.Err() == nil
}

// write sends requests for as long as one connection works.
func (w *Writers) write(ctx context.Context, ticks <-chan time.Time) {
	cn, err := w.config.connect(ctx, writeTimeout)
	if err != nil {
		return
	}
	defer cn.close()
	for err == nil && await(ctx, ticks) {
		if op := w.issue(cn.boot); op != nil {
			if op.before, err = cn.do(op.request); err == nil {
				w.acknowledge(op)
			} else if errors.Is(err, errIO) {
				op.failure = err
			}
		}
	}
}

// issue records the next request. It returns nil if that overlaps an unacknowledged one, because their order on the
// disk would be unknown.
func (w *Writers) issue(boot string) *operation {
	w.mu.Lock()
	defer w.mu.Unlock()
	r := w.layout.next()
	for i := range r.Count {
		if w.busy[r.Block+i] {
			return nil
		}
	}
	for i := range r.Count {
		w.busy[r.Block+i] = true
	}
	op := &operation{request: r, boot: boot, issued: time.Since(w.history.began), acknowledged: never}
	w.history.operations = append(w.history.operations, op)
	return op
}

func (w *Writers) acknowledge(op *operation) {
	w.mu.Lock()
	defer w.mu.Unlock()
	op.acknowledged = time.Since(w.history.began)
	w.acknowledged++
	for i := range op.Count {
		delete(w.busy, op.Block+i)
	}
}

// Wait blocks until the guest has acknowledged n more requests, or ctx is done.
func (w *Writers) Wait(ctx context.Context, n int) error {
	count := func() int {
		w.mu.Lock()
		defer w.mu.Unlock()
		return w.acknowledged
	}
	for start, tick := count(), time.Tick(pollInterval); count() < start+n; {
		if !await(ctx, tick) {
			return fmt.Errorf("guest %s acknowledged %d of %d requests: %w", w.config.Target, count()-start, n,
				ctx.Err())
		}
	}
	return nil
}

// Stop ends the writers without waiting for the guest. It is idempotent.
func (w *Writers) Stop() *History {
	w.cancel()
	w.group.Wait()
	return w.history
}
