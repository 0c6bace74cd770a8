package cephadmin

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/storage"
)

func TestSetupStepIsRetriedOnlyWhileCephIsUnresponsive(t *testing.T) {
	refused, unreachable := &ceph.Refusal{Reason: "no such rule"},
		storage.Unreachablef("storage ceph is not responding")
	for name, c := range map[string]struct {
		results []error // the last one repeats
		want    error
		calls   int
	}{
		"slow, then done": {[]error{ceph.ErrUnresponsive, unreachable, nil}, nil, 3},
		"refused":         {[]error{unreachable, refused}, refused, 2},
		"never responds":  {[]error{ceph.ErrUnresponsive}, ceph.ErrUnresponsive, setupAttempts},
	} {
		synctest.Test(t, func(t *testing.T) {
			calls, logged := 0, 0
			err := retryUnresponsive(t.Context(), func(string, ...any) { logged++ }, func() error {
				calls++
				return c.results[min(calls, len(c.results))-1]
			})
			if !errors.Is(err, c.want) || calls != c.calls || logged != calls-1 {
				t.Errorf("%s: %v after %d calls and %d log lines, want %v after %d",
					name, err, calls, logged, c.want, c.calls)
			}
			if calls == setupAttempts && !strings.HasSuffix(err.Error(), "(tried 6 times)") {
				t.Errorf("%s: %v does not count the attempts", name, err)
			}
		})
	}
}
