//go:build linux

package sys

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestLocksCountAsLostIfOnlyOldDescriptorFails(t *testing.T) {
	works, fails := func() error { return nil }, func() error { return unix.EIO }
	reads := 0
	recovers := func() error {
		if reads++; reads <= 3 {
			return unix.EIO
		}
		return nil
	}
	for name, c := range map[string]struct {
		old, fresh func() error
		want       bool
	}{
		"lost locks":      {fails, works, true},
		"healthy":         {works, works, false},
		"failing server":  {fails, fails, false},
		"transient error": {recovers, works, false},
	} {
		if got := onlyOldFails(c.old, c.fresh); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
