package sys

import (
	"context"
	"errors"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestOpenDiskRetriesWhileOpenZFSIsBusy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		busy := func(until time.Duration) func() (*os.File, error) {
			return func() (*os.File, error) {
				if time.Since(began) < until {
					return nil, &os.PathError{Op: "open", Path: "/dev/zd0", Err: errRestartSys}
				}
				return os.Stdin, nil
			}
		}
		if f, err := retryOpen(t.Context(), busy(3*time.Second)); err != nil || f == nil ||
			time.Since(began) > 4*time.Second {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		began = time.Now()
		if _, err := retryOpen(ctx, busy(time.Hour)); !errors.Is(err, syscall.ETIMEDOUT) ||
			time.Since(began) > 2*time.Second {
			t.Errorf("a start that is over waited for %v: %v", time.Since(began), err)
		}
		began = time.Now()
		if _, err := retryOpen(t.Context(), busy(time.Hour)); !errors.Is(err, syscall.ETIMEDOUT) ||
			time.Since(began) > time.Minute {
			t.Errorf("it was waited for %v: %v", time.Since(began), err)
		}
	})
}
