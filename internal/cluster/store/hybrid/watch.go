package hybrid

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/cluster/store"
)

// Watch implements store.Store. If from is 0 or less, it starts at the next change.
func (s *Store) Watch(ctx context.Context, prefix string, from int64) <-chan store.Batch {
	ch := make(chan store.Batch, 1)
	var err error
	if from <= 0 {
		_, from, err = s.List(ctx, "\x00", store.Local)
		from++
	}
	go func() {
		if err == nil {
			err = s.watch(ctx, prefix, from, ch)
		}
		select {
		case <-ch: // drop an unread batch to make room for the error
		default:
		}
		ch <- store.Batch{Err: err}
		close(ch)
	}()
	return ch
}

// watch forwards the changes from the current backend, switches to the next one when the role changes, and returns why
// the watch ended.
func (s *Store) watch(ctx context.Context, prefix string, from int64, ch chan<- store.Batch) error {
	for {
		b := s.current.Load()
		backendCtx, cancel := context.WithCancel(ctx)
		stop := context.AfterFunc(b.ctx, cancel)
		err := b.follow(backendCtx, prefix, from, func(batch store.Batch) error {
			select {
			case ch <- batch:
				from = batch.Revision + 1
				return nil
			case <-backendCtx.Done():
				return backendCtx.Err()
			}
		})
		if errors.Is(err, store.ErrClosed) {
			<-backendCtx.Done() // the member has stopped; either a client replaces it or the store ends
		}
		stop()
		cancel()
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case s.ctx.Err() != nil:
			return store.ErrClosed
		case b.ctx.Err() == nil:
			return err
		}
	}
}

func (b *backend) follow(ctx context.Context, prefix string, from int64, deliver func(store.Batch) error) error {
	if b.client != nil {
		return b.client.Follow(ctx, prefix, from, deliver)
	}
	for batch := range b.server.Watch(ctx, prefix, from) {
		if batch.Err != nil {
			return batch.Err
		}
		if err := deliver(batch); err != nil {
			return err
		}
	}
	return store.ErrClosed
}
