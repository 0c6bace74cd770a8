// Package probetest runs a probe in the background of a test, while the test injects faults or migrates the guest.
package probetest

import "context"

// Running is a probe that was started.
type Running[S any] struct {
	cancel context.CancelFunc
	done   chan struct{}
	sum    S
	err    error
}

// Start runs a probe's Run method in the background until ctx is done or Stop is called.
func Start[S any](ctx context.Context, run func(context.Context) (S, error)) *Running[S] {
	ctx, cancel := context.WithCancel(ctx)
	r := &Running[S]{cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(r.done)
		r.sum, r.err = run(ctx)
	}()
	return r
}

// Stop ends the probe, waits for it and returns its summary. Idempotent.
func (r *Running[S]) Stop() (S, error) {
	r.cancel()
	<-r.done
	return r.sum, r.err
}

// Done is closed when the probe ended by itself or was stopped.
func (r *Running[S]) Done() <-chan struct{} { return r.done }
