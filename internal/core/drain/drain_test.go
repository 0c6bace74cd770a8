package drain_test

import (
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/drain"
	"sauh.dev/sauh/internal/core/model"
)

// guests returns a small idle guest, a small busy one, a large one, and one whose dirty rate exceeds any network.
func guests() []drain.Guest {
	return []drain.Guest{
		{VMID: 100, MemoryMiB: 16384},
		{VMID: 101, MemoryMiB: 1024, DirtyMiB: 950},
		{VMID: 102, MemoryMiB: 512, DirtyMiB: 5000},
		{VMID: 103, MemoryMiB: 2048},
		{VMID: 104, MemoryMiB: 2048, DirtyMiB: 100},
	}
}

// startAll starts as many migrations as the budget allows.
func startAll(b drain.Budget, waiting []drain.Guest) (out []model.VMID, left []drain.Guest) {
	var moving []drain.Guest
	for {
		id, ok := b.Next(waiting, moving)
		if !ok {
			return out, waiting
		}
		i := slices.IndexFunc(waiting, func(g drain.Guest) bool { return g.VMID == id })
		moving, waiting, out = append(moving, waiting[i]), slices.Delete(waiting, i, i+1), append(out, id)
	}
}

func TestMigrationsStartInOrderWithinBudget(t *testing.T) {
	for name, c := range map[string]struct {
		budget drain.Budget
		want   []model.VMID
	}{
		"fastest first":     {drain.Budget{Parallel: 9}, []model.VMID{103, 104, 100, 101, 102}},
		"concurrency limit": {drain.DefaultBudget(), []model.VMID{103, 104, 100}},
		"low bandwidth slows guests that dirty memory": {
			drain.Budget{Parallel: 2, BandwidthMiB: 210}, []model.VMID{103, 100},
		},
		"memory in flight is bounded": {
			drain.Budget{Parallel: 9, MemoryMiB: 4000}, []model.VMID{103, 101, 102},
		},
		"one guest always migrates, however large": {drain.Budget{Parallel: 9, MemoryMiB: 1}, []model.VMID{103}},
		"none yet": {drain.Budget{}, nil},
	} {
		got, _ := startAll(c.budget, guests())
		if diff := cmp.Diff(c.want, got); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}

func TestMigrationsShareBandwidth(t *testing.T) {
	for _, c := range []struct {
		budget drain.Budget
		want   int64
	}{
		{drain.DefaultBudget(), 0},
		{drain.Budget{Parallel: 4, BandwidthMiB: 1000}, 250},
		{drain.Budget{Parallel: 4, BandwidthMiB: 1}, 1},
		{drain.Budget{BandwidthMiB: 7}, 7},
	} {
		if got := c.budget.ShareMiB(); got != c.want {
			t.Errorf("%+v: got %d, want %d", c.budget, got, c.want)
		}
	}
}
