package storage_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/storage"
)

func TestHungStorageBlocksOnlyOneCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var waits storage.BlockedCalls
		back := make(chan struct{})
		var calls atomic.Int32
		ask := func(kind string) (took time.Duration, err error) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			began := time.Now()
			_, err = storage.CallUnlessHung(ctx, &waits, kind, func() (int, error) {
				calls.Add(1)
				<-back
				return 0, nil
			},
				func(cause error) error { return fmt.Errorf("it does not answer: %w", cause) })
			return time.Since(began), err
		}
		if _, err := ask("space"); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("the first call returned %v", err)
		}
		for range 100 {
			if took, err := ask("space"); err == nil || took != 0 {
				t.Fatalf("a later call returned %v after %s", err, took)
			}
		}
		if calls.Load() != 1 {
			t.Errorf("%d calls wait for the storage", calls.Load())
		}
		if _, err := ask("list"); calls.Load() != 2 || err == nil {
			t.Errorf("a different operation was not attempted: %v", err)
		}
		close(back)
		synctest.Wait()
		if took, err := ask("space"); err != nil || took != 0 {
			t.Errorf("after recovery: %v after %s", err, took)
		}
	})
}

// A client that retries with short timeouts must not fill the agent (Sauh's per-node service) with hung calls.
func TestShortTimeoutsLeaveFewBlockedCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var waits storage.BlockedCalls
		var calls atomic.Int32
		back := make(chan struct{})
		for range 200 {
			go func() {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				_, _ = storage.CallUnlessHung(ctx, &waits, "space", func() (int, error) {
					calls.Add(1)
					<-back
					return 0, nil
				}, func(cause error) error { return cause })
			}()
			time.Sleep(250 * time.Millisecond)
		}
		if n := calls.Load(); n > 20 {
			t.Errorf("%d calls hang", n)
		}
		close(back)
		synctest.Wait()
	})
}

// A call that is merely slow to finish after its cancellation does not block others.
func TestQuicklyCancelledCallDoesNotBlockOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var waits storage.BlockedCalls
		onTimeout := func(cause error) error { return cause }
		gone, cancel := context.WithCancel(t.Context())
		cancel()
		_, err := storage.CallUnlessHung(gone, &waits, "list", func() (int, error) {
			time.Sleep(time.Second)
			return 0, nil
		}, onTimeout)
		if !errors.Is(err, context.Canceled) {
			t.Fatal(err)
		}
		if got, err := storage.CallUnlessHung(t.Context(), &waits, "list", func() (int, error) { return 7, nil },
			onTimeout); err != nil || got != 7 {
			t.Errorf("%d, %v", got, err)
		}
		time.Sleep(2 * time.Second) // the first call returns
	})
}
