package storage_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/storage"
)

func TestKeyedMutexSerializesHolders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu storage.KeyedMutex
		var wg sync.WaitGroup
		began, at := time.Now(), 0
		for range 5 {
			wg.Go(func() {
				done, err := mu.Acquire(t.Context(), "image")
				if at++; err != nil || at != 1 {
					t.Errorf("%d at once, %v", at, err)
				}
				time.Sleep(time.Second)
				at--
				done()
			})
		}
		synctest.Wait()
		short, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		if _, err := mu.Acquire(short, "image"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a caller with a short timeout got %v", err)
		}
		if done, err := mu.Acquire(t.Context(), "another"); err != nil || time.Since(began) > time.Second {
			t.Errorf("another key had to wait: %v", err)
		} else {
			done()
		}
		wg.Wait()
		if took := time.Since(began); took != 5*time.Second {
			t.Errorf("five holders of one second each took %s", took)
		}
	})
}
