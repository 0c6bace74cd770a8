package testutil

import (
	"context"
	"fmt"
	"testing"
	"time"
)

// Timeout is how long a test waits for something that must happen. It only has to detect a hang, so it is far above
// what a busy machine needs, even to boot an emulated guest, and below the 10 minutes after which go test gives up.
const Timeout = 5 * time.Minute

// maxInterval keeps a long wait from loading the machine or what it polls.
const maxInterval = 20 * time.Millisecond

// Eventually calls ok until it returns true, and stops the test if that takes longer than Timeout. The interval doubles
// from 1 ms to 20 ms. what describes the condition, for example "the guest is running".
func Eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	deadline := time.Now().Add(Timeout)
	for interval := time.Millisecond; !ok(); interval = min(2*interval, maxInterval) {
		if time.Now().After(deadline) {
			t.Fatalf("not within %v: %s", Timeout, what)
		}
		time.Sleep(interval)
	}
}

// Poll calls check at the given interval until it returns nil. After the timeout it returns an error that wraps the
// last one of check. Use it instead of Eventually when the interval or the timeout matters, when the failure should
// show the last state, or outside the test's goroutine.
func Poll(interval, timeout time.Duration, check func() error) error {
	deadline := time.Now().Add(timeout)
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		err := check()
		if err == nil {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("not within %v: %w", timeout, err)
		}
		<-tick.C
	}
}

// Context returns a context that expires after the timeout. Unlike t.Context, it also works in a cleanup function.
func Context(t testing.TB, timeout time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	t.Cleanup(cancel)
	return ctx
}
