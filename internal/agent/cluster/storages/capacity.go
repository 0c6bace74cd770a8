package storages

import (
	"context"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// capacityInterval is how often the capacity of a Ceph pool is measured while clients request it.
const capacityInterval = 10 * time.Second

// capacities remembers the capacities of Ceph pools. Measuring one starts Ceph's Python client, which takes seconds
// on a busy node, and every open web UI asks every three seconds. The zero value is ready.
type capacities struct {
	mu sync.Mutex
	of map[string]*capacity // by the storage's configuration
}

type capacity struct {
	value    storage.Capacity
	err      error
	measured time.Time
	began    time.Time     // of the current measurement
	running  chan struct{} // closed when the current measurement ends; nil if there is none
}

// get returns a recent result, or waits for a new one. A measurement outlives ctx by up to timeout, so that a slow
// Ceph is reported to the next caller. Errors are not reused.
func (c *capacities) get(
	ctx context.Context, key string, timeout time.Duration, measure func(context.Context) (storage.Capacity, error),
) (storage.Capacity, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for other, e := range c.of {
		if e.running == nil && time.Since(e.measured) > capacityInterval+timeout {
			delete(c.of, other)
		}
	}
	if c.of == nil {
		c.of = map[string]*capacity{}
	}
	if c.of[key] == nil {
		c.of[key] = &capacity{}
	}
	e := c.of[key]
	known := !e.measured.IsZero() && e.err == nil
	if e.running == nil && (!known || time.Since(e.measured) >= capacityInterval) {
		e.running, e.began = make(chan struct{}), time.Now()
		go c.measure(context.WithoutCancel(ctx), e, timeout, measure)
	}
	if !known {
		done := e.running
		c.mu.Unlock()
		select {
		case <-done:
		case <-ctx.Done():
		}
		if c.mu.Lock(); e.running == done {
			return storage.Capacity{}, model.Errorf(model.ErrUnavailable, "%v; check `sauh ceph status`",
				&sys.TimeoutError{Program: "ceph", Waited: time.Since(e.began)})
		}
	}
	return e.value, e.err
}

func (c *capacities) measure(
	ctx context.Context, e *capacity, timeout time.Duration, measure func(context.Context) (storage.Capacity, error),
) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	value, err := measure(ctx)
	c.mu.Lock()
	defer c.mu.Unlock()
	close(e.running)
	e.value, e.err, e.measured, e.running = value, err, time.Now(), nil
}
