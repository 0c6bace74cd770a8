package storages

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/storage"
)

func TestSlowCephCapacityIsCachedAndStillReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c capacities
		var calls atomic.Int64
		var down atomic.Bool
		// poll requests the capacity like a web UI, and counts the requests that got none.
		poll := func(times int) (failed int) {
			for range times {
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				got, err := c.get(ctx, "rbd", Timeout, func(context.Context) (storage.Capacity, error) {
					calls.Add(1)
					if time.Sleep(2500 * time.Millisecond); down.Load() {
						return storage.Capacity{}, errors.New("no monitor")
					}
					return storage.Capacity{Total: 7}, nil
				})
				if cancel(); err != nil || got.Total != 7 {
					failed++
				}
				time.Sleep(3 * time.Second)
			}
			return failed
		}
		if failed := poll(20); failed != 1 || calls.Load() > 5 {
			t.Errorf("in a minute, %d requests failed and Ceph was queried %d times; want 1 and at most 5",
				failed, calls.Load())
		}
		down.Store(true)
		if poll(6); poll(3) != 3 {
			t.Error("an unavailable Ceph is still reported as available")
		}
		down.Store(false)
		if poll(1); poll(3) != 0 {
			t.Error("a recovered Ceph is still reported as unavailable")
		}
	})
}
