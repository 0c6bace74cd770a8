package rest

import (
	"context"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// Who is inside a guest decides how long some answers are. Each is in memory several times, with up to some hundred megabytes, until the client has read it.
const (
	longAnswers    = 4 // at once on a node
	longAnswersOne = 2 // of them for one user, his tokens included: who reads slowly keeps nobody else waiting
	turnPatience   = 10 * time.Second
	holdPatience   = 100 * time.Millisecond
)

// Limiter bounds the number of large responses in progress, for the node and for each user. Use [NewLimiter].
type Limiter struct {
	all chan struct{}
	own sync.Map // by user, a channel with longAnswersOne places
}

// NewLimiter returns a Limiter with no responses in progress.
func NewLimiter() *Limiter { return &Limiter{all: make(chan struct{}, longAnswers)} }

// enter waits for a turn, and returns how to give it back. Errors: model.ErrBusy.
func (t *Limiter) enter(ctx context.Context, id string) (leave func(), err error) {
	return t.enterWithin(ctx, id, turnPatience)
}

// Hold takes a turn until the response of c is written, for a handler that finds it large. It hardly waits, because the
// response is in memory already. Errors: model.ErrBusy.
func (t *Limiter) Hold(ctx context.Context, c *Call) (err error) {
	c.leave, err = t.enterWithin(ctx, c.Who.ID(), holdPatience)
	return err
}

func (t *Limiter) enterWithin(ctx context.Context, id string, timeout time.Duration) (leave func(), err error) {
	if owner, _, isToken := access.SplitToken(id); isToken {
		id = owner
	}
	own, _ := t.own.LoadOrStore(id, make(chan struct{}, longAnswersOne))
	late := time.After(timeout)
	var taken []chan struct{}
	leave = func() {
		for _, places := range taken {
			<-places
		}
	}
	for _, places := range []chan struct{}{own.(chan struct{}), t.all} {
		select {
		case places <- struct{}{}:
			taken = append(taken, places)
		case <-ctx.Done():
			leave()
			return nil, ctx.Err()
		case <-late:
			leave()
			return nil, model.Errorf(model.ErrBusy, "this node is sending too many large guest responses; finish reading your pending responses, or retry later")
		}
	}
	return leave, nil
}
