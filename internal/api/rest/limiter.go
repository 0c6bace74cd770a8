package rest

import (
	"context"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// A guest controls the size of some responses. Each can take several hundred megabytes, in several copies, until the
// client has read it.
const (
	maxLargeResponses = 4 // concurrent, per node
	maxLargePerUser   = 2 // per user, including tokens, so that a slow reader cannot block others
	acquireTimeout    = 10 * time.Second
	holdTimeout       = 100 * time.Millisecond
)

// Limiter bounds the number of large responses in progress, for the node and for each user. Use [NewLimiter].
type Limiter struct {
	all     chan struct{}
	perUser sync.Map // user → semaphore with maxLargePerUser slots
}

// NewLimiter returns a Limiter with no responses in progress.
func NewLimiter() *Limiter { return &Limiter{all: make(chan struct{}, maxLargeResponses)} }

// acquire waits for a slot, and returns a function that releases it. Errors: model.ErrBusy.
func (t *Limiter) acquire(ctx context.Context, id string) (release func(), err error) {
	return t.acquireWithin(ctx, id, acquireTimeout)
}

// Hold takes a slot until c's response is written, for a handler that finds its response to be large. It waits only
// briefly, because the response is already in memory. Errors: model.ErrBusy.
func (t *Limiter) Hold(ctx context.Context, c *Call) (err error) {
	c.release, err = t.acquireWithin(ctx, c.Caller.ID(), holdTimeout)
	return err
}

func (t *Limiter) acquireWithin(ctx context.Context, id string, timeout time.Duration) (release func(), err error) {
	if owner, _, isToken := access.SplitToken(id); isToken {
		id = owner
	}
	userSlots, _ := t.perUser.LoadOrStore(id, make(chan struct{}, maxLargePerUser))
	expired := time.After(timeout)
	var taken []chan struct{}
	release = func() {
		for _, sem := range taken {
			<-sem
		}
	}
	for _, sem := range []chan struct{}{userSlots.(chan struct{}), t.all} {
		select {
		case sem <- struct{}{}:
			taken = append(taken, sem)
		case <-ctx.Done():
			release()
			return nil, ctx.Err()
		case <-expired:
			release()
			return nil, model.Errorf(model.ErrBusy, "this node is sending too many large guest responses; "+
				"finish reading your pending responses, or retry later")
		}
	}
	return release, nil
}
