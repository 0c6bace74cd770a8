// Package wait sleeps, polls and retries until a context ends.
//
// Every interval is a delay after an attempt, not a ticker, so a slow attempt never shortens the pause that follows it.
// No function interrupts an attempt. The package imports only the standard library, because the small test guest of
// Sauh's simulated clusters links it.
package wait

import (
	"context"
	"time"
)

// Sleep waits until d has passed or ctx has ended. It returns false if ctx has ended, even if d has passed too.
func Sleep(ctx context.Context, d time.Duration) bool {
	return SleepOrWake[struct{}](ctx, d, nil)
}

// SleepOrWake is like [Sleep], but also returns as soon as it receives from wake. It discards the received value.
// A nil channel never wakes it.
func SleepOrWake[T any](ctx context.Context, d time.Duration, wake <-chan T) bool {
	select {
	case <-ctx.Done():
	case <-wake:
	case <-time.After(d):
	}
	return ctx.Err() == nil
}

// Until calls check until it returns true or an error, and returns that error. It sleeps for interval between calls,
// and returns [context.Cause] if ctx ends during a sleep. The first call is immediate, even if ctx has ended.
func Until(ctx context.Context, interval time.Duration, check func() (done bool, err error)) error {
	for {
		if done, err := check(); done || err != nil {
			return err
		}
		if !Sleep(ctx, interval) {
			return context.Cause(ctx)
		}
	}
}

// Retry calls try until it returns false, a call ends after timeout has passed, or ctx ends during the sleep of
// interval between two calls. The first call is immediate, even if ctx has ended. The caller keeps the last result.
func Retry(ctx context.Context, timeout, interval time.Duration, try func() (again bool)) {
	for began := time.Now(); try() && time.Since(began) < timeout; {
		if !Sleep(ctx, interval) {
			return
		}
	}
}
