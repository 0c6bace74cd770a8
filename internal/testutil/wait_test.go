package testutil

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

func TestPollReturnsTheLastErrorAfterTheTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var last error
		began := time.Now()
		err := Poll(time.Second, time.Minute, func() error {
			last = fmt.Errorf("failed after %v", time.Since(began))
			return last
		})
		if took := time.Since(began); !errors.Is(err, last) || took != 61*time.Second {
			t.Errorf("got %v after %v, want %v after 61s", err, took, last)
		}
	})
}

func TestEventuallyReturnsSoonAfterTheConditionHolds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		due := time.Now().Add(time.Minute)
		Eventually(t, "a minute has passed", func() bool { return !time.Now().Before(due) })
		if late := time.Since(due); late < 0 || late > maxInterval {
			t.Errorf("returned %v after the condition held, want 0 to %v", late, maxInterval)
		}
	})
}
