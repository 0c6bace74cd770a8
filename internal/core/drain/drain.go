// Package drain decides the order in which running guests migrate off a node, and how many migrate at once.
//
// It is pure. Package place chooses the targets, and package migrate runs the migrations.
//
// Invariant: however small the memory and bandwidth limits, one guest migrates while any are waiting. Start reading
// with [Budget.Next].
package drain

import (
	"cmp"
	"math"
	"slices"

	"sauh.dev/sauh/internal/core/model"
)

// Budget limits all migrations off a node together.
type Budget struct {
	// Parallel is the number of concurrent migrations; with 0, none starts.
	Parallel int
	// MemoryMiB limits the total memory of migrating guests; 0 means no limit. A larger guest migrates on its own.
	MemoryMiB int64
	// BandwidthMiB limits the total bandwidth, in MiB/s; 0 means no limit.
	BandwidthMiB int64
}

// DefaultBudget returns the default limits. Three migrations keep the network busy while one starts and another
// finishes. With more, each takes longer and so has to resend more dirty memory.
func DefaultBudget() Budget { return Budget{Parallel: 3} }

// Guest is a guest to be migrated.
type Guest struct {
	VMID      model.VMID
	MemoryMiB int64
	DirtyMiB  int64 // estimated dirty rate, per second
}

// ShareMiB returns the bandwidth limit of one migration in MiB/s; 0 means no limit.
func (b Budget) ShareMiB() int64 {
	if b.BandwidthMiB == 0 {
		return 0
	}
	return max(b.BandwidthMiB/int64(max(b.Parallel, 1)), 1)
}

// assumedMiB is the throughput of a 10 Gbit/s network in MiB/s. It is used for ordering if there is no bandwidth limit.
const assumedMiB = 1000

// seconds estimates the migration time of g, including memory dirtied meanwhile. It is infinite if the dirty rate
// reaches the bandwidth.
func (b Budget) seconds(g Guest) float64 {
	speed := cmp.Or(b.ShareMiB(), assumedMiB) - g.DirtyMiB
	if speed <= 0 {
		return math.Inf(1)
	}
	return float64(g.MemoryMiB) / float64(speed)
}

// Next returns the guest to migrate now, or false if all must wait. The quickest go first, so that few guests depend on
// the node for long, and those with the highest dirty rate go last.
func (b Budget) Next(waiting, moving []Guest) (model.VMID, bool) {
	if len(moving) >= b.Parallel || len(waiting) == 0 {
		return 0, false
	}
	migratingMiB := int64(0)
	for _, g := range moving {
		migratingMiB += g.MemoryMiB
	}
	order := slices.SortedFunc(slices.Values(waiting), func(x, y Guest) int {
		return cmp.Or(cmp.Compare(b.seconds(x), b.seconds(y)), cmp.Compare(x.DirtyMiB, y.DirtyMiB),
			cmp.Compare(x.VMID, y.VMID))
	})
	for _, g := range order {
		if b.MemoryMiB == 0 || len(moving) == 0 || migratingMiB+g.MemoryMiB <= b.MemoryMiB {
			return g.VMID, true
		}
	}
	return 0, false
}
