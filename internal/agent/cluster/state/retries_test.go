package state_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
)

func TestRetriesBackOffUntilAJobIsDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := state.Retries{First: 2 * time.Second, Max: 5 * time.Second}
		var attempts []int
		for second := range 20 {
			r.Try("job", func() bool {
				attempts = append(attempts, second)
				return second == 16
			})
			time.Sleep(time.Second)
		}
		if want := []int{0, 2, 6, 11, 16, 17, 19}; !slices.Equal(attempts, want) {
			t.Errorf("attempts at %v s, want %v", attempts, want)
		}
	})
}
