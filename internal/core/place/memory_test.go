package place_test

import (
	"testing"

	"sauh.dev/sauh/internal/core/place"
)

func TestMemoryOvercommit(t *testing.T) {
	for _, c := range []struct {
		policy place.Memory
		most   int64 // available on a node of 9 GiB with 2 GiB configured
	}{
		{place.Memory{}, 7168},
		{place.DefaultMemory(), 6144},
		{place.Memory{ReserveMiB: 1024, Percent: 150}, 10240},
		{place.Memory{ReserveMiB: 1024, Percent: place.Unbounded}, 1 << 40},
	} {
		if !c.policy.Allows(9216, 2048, c.most) || c.policy.Percent != place.Unbounded &&
			c.policy.Allows(9216, 2048, c.most+1) {
			t.Errorf("%+v: the limit is not exactly %d MiB", c.policy, c.most)
		}
	}
	want := "n2 has 10240 MiB free of 9216 MiB (2048 MiB configured, 1024 MiB reserved, overcommit 150 %), " +
		"but the guest needs 10241 MiB"
	if got := (place.Memory{ReserveMiB: 1024, Percent: 150}).Refusal("n2", 9216, 2048, 10241); got != want {
		t.Errorf("got %q", got)
	}
}
