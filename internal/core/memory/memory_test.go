package memory_test

import (
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/memory"
)

func TestMemoryLimitsLeaveHeadroomForHealthyGuest(t *testing.T) {
	for _, c := range []struct {
		guest      int64
		translated bool
		want       memory.Limits
	}{
		{0, false, memory.Limits{High: 1024, Max: 2048}},
		{32, true, memory.Limits{High: 32 + 1 + 2048, Max: 32 + 1 + 3072}},
		{65536, false, memory.Limits{High: 65536 + 2048 + 1024, Max: 65536 + 2048 + 2048}},
	} {
		if got := memory.LimitsOf(c.guest, c.translated); got != c.want {
			t.Errorf("%d MiB, translated %v: got %+v, want %+v", c.guest, c.translated, got, c.want)
		}
	}
}

// A node of 64 GiB whose memory fills up and empties again.
func TestKSMFollowsAvailableMemory(t *testing.T) {
	const gib = 1024
	var m memory.KSM
	for _, step := range []struct {
		name      string
		available int64
		guests    int64
		pages     int
	}{
		{"plenty", 40 * gib, 20 * gib, 0},
		{"still more than a fifth", 13 * gib, 48 * gib, 0},
		{"less than a fifth: a pass in ten minutes", 12 * gib, 50 * gib, 512},
		{"KSM has helped: it continues", 18 * gib, 44 * gib, 512},
		{"less than a sixth: in five minutes", 9 * gib, 53 * gib, 1024},
		{"nearly nothing: a pass in a minute, at the maximum rate", gib, 61 * gib, 4096},
		{"guests left", 20 * gib, 42 * gib, 0},
		{"between the stop and start thresholds it stays off", 15 * gib, 47 * gib, 0},
		{"small guests: the minimum rate", gib, gib / 8, 64},
		{"memory is used outside guests", gib, 0, 0},
	} {
		m = m.Next(memory.Reading{TotalMiB: 64 * gib, AvailableMiB: step.available, GuestsMiB: step.guests})
		if m.Pages != step.pages || (m.Sleep == 20*time.Millisecond) != (step.pages > 0) {
			t.Errorf("%s: got %+v, want %d pages", step.name, m, step.pages)
		}
	}
}
