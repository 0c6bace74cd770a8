package state_test

import (
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
)

func TestLoopSleepsLongerAfterASlowAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for took, want := range map[time.Duration]time.Duration{
			0: time.Second, 3 * time.Second: 6 * time.Second, time.Minute: 10 * time.Second,
		} {
			ended := time.Now()
			state.SleepAfterAttempt(t.Context(), ended.Add(-took), time.Second, 10*time.Second)
			if got := time.Since(ended); got != want {
				t.Errorf("after an attempt of %v, the pause was %v, want %v", took, got, want)
			}
		}
	})
}
