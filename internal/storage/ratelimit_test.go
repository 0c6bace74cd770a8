package storage_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/storage"
)

func TestRateLimitedWriterEnforcesLimit(t *testing.T) {
	for name, tt := range map[string]struct {
		limit int64
		size  int
		want  time.Duration
	}{
		"in small pieces": {1e6, 1000, 10 * time.Second},
		"in one piece":    {1e6, 1e7, 10 * time.Second},
		"faster":          {40e6, 1e6, 250 * time.Millisecond},
		"without a limit": {0, 1e5, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			var to bytes.Buffer
			began, w := time.Now(), storage.RateLimited(t.Context(), &to, tt.limit)
			for range 10_000_000 / tt.size {
				if n, err := w.Write(make([]byte, tt.size)); n != tt.size || err != nil {
					t.Fatalf("%s: %d, %v", name, n, err)
				}
			}
			if took := time.Since(began); to.Len() != 1e7 || (took-tt.want).Abs() > tt.want/100 {
				t.Errorf("%s: %d bytes took %v, want %v", name, to.Len(), took, tt.want)
			}
		})
	}
}

func TestRateLimitedWriterDoesNotBurstAfterPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := storage.RateLimited(t.Context(), io.Discard, 1e6)
		time.Sleep(time.Minute)
		began := time.Now()
		_, _ = w.Write(make([]byte, 2e6))
		if took := time.Since(began); took < 1900*time.Millisecond {
			t.Errorf("after a pause 2 MB took %v", took)
		}
	})
}

// Cancelling a slow copy does not wait for the pending data.
func TestRateLimitedWriterStopsOnCancellation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer time.AfterFunc(time.Second, cancel).Stop()
		began := time.Now()
		if _, err := storage.RateLimited(ctx, io.Discard,
			1000).Write(make([]byte, 1e6)); !errors.Is(err, context.Canceled) || time.Since(began) != time.Second {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}
