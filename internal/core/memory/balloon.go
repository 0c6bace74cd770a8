package memory

import "sauh.dev/sauh/internal/core/model"

// Guest is a running guest from which the node can reclaim memory by ballooning. All sizes are in MiB.
type Guest struct {
	VMID model.VMID
	// Min is the guaranteed minimum, and Max the configured memory.
	Min, Max int64
	// Current is the current size.
	Current int64
	// Shares is the guest's weight for memory above its minimum. With 0, it always gets exactly Min.
	Shares int64
}

const (
	// The node reclaims memory while its usage is above reclaimPercent, as in Proxmox VE, and returns memory up to
	// returnPercent. The gap between them prevents oscillation.
	reclaimPercent = 80
	returnPercent  = 75
	// maxReturnMiB is the most that a guest gets back per round, because the node's usage rises only when the guest
	// uses the memory.
	maxReturnMiB = 256
)

// Balloons returns the new memory sizes of the guests whose size should change. A node that is short of memory reclaims
// the deficit from all guests, so that the memory above each minimum is proportional to the shares. A node with free
// memory returns it in the same way.
func Balloons(r Reading, guests []Guest) map[model.VMID]int64 {
	want := map[model.VMID]int64{}
	var auto []Guest
	for _, g := range guests {
		switch {
		case g.Shares == 0 || g.Current < g.Min: // a fixed size, or the minimum was raised
			want[g.VMID] = g.Min
		default:
			auto = append(auto, g)
		}
	}
	used := r.TotalMiB - r.AvailableMiB
	switch deficit, spare := used-r.TotalMiB*reclaimPercent/100, r.TotalMiB*returnPercent/100-used; {
	case deficit > 0:
		distribute(want, auto, -deficit, func(g Guest) (int64, int64) { return g.Min, g.Current })
	case spare > 0:
		distribute(want, auto, spare, func(g Guest) (int64, int64) {
			return g.Current, min(g.Max, g.Current+maxReturnMiB)
		})
	}
	for _, g := range guests {
		if want[g.VMID] == g.Current {
			delete(want, g.VMID)
		}
	}
	return want
}

// distribute changes the guests' total size by change MiB. It finds the amount per share above the minimum that gives
// this total, with each guest clamped to its bounds.
func distribute(want map[model.VMID]int64, guests []Guest, change int64, bounds func(Guest) (low, high int64)) {
	total, low, high := change, int64(0), int64(0) // low and high bracket the MiB per share, in fixed point
	const fractionBits = 20                        // fractional bits
	for _, g := range guests {
		total += g.Current
		high = max(high, (g.Max-g.Min)<<fractionBits/g.Shares+1)
	}
	at := func(g Guest, perShare int64) int64 {
		least, most := bounds(g)
		return max(least, min(most, g.Min+perShare*g.Shares>>fractionBits))
	}
	for low < high { // binary search: the sum is monotonic in perShare
		perShare, sum := (low+high+1)/2, int64(0)
		for _, g := range guests {
			sum += at(g, perShare)
		}
		if sum <= total {
			low = perShare
		} else {
			high = perShare - 1
		}
	}
	for _, g := range guests {
		want[g.VMID] = at(g, low)
	}
}
