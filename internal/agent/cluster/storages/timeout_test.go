package storages

import (
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/testutil"
)

func TestTheSlowProfileLengthensTheTimeout(t *testing.T) {
	for name, want := range map[string]time.Duration{
		"default": 10 * time.Second, "fast": 10 * time.Second, "slow": 40 * time.Second,
	} {
		s := New(Deps{Profile: testutil.Value(lease.Profile(name))(t)})
		if set := (Set{local: &s.local}); s.Timeout() != want || set.On("n2").Timeout() != want {
			t.Errorf("profile %s: the timeouts are %v and %v, want %v", name, s.Timeout(), set.On("n2").Timeout(), want)
		}
	}
}
