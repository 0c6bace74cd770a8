package hacontrol

import (
	"slices"
	"sync"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/ha"
)

// guestCache keeps the description of all guests while only leases are renewed, because the manager of an idle cluster
// builds a view every few seconds. The zero value is ready.
type guestCache struct {
	mu      sync.Mutex
	changed int64 // the Snapshot.Changed value that guests was built from
	guests  []ha.Guest
}

// get returns the same as [Guests] for all nodes. The caller may change the elements, but not their slices and maps.
func (g *guestCache) get(s storecache.Snapshot, c ClusterRecords) []ha.Guest {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.changed == 0 || g.changed != s.Changed() {
		g.changed, g.guests = s.Changed(), Guests(s, c, "")
		return slices.Clone(g.guests)
	}
	var local []state.Guest // guests with local disks are rebuilt, because their replicas age with each lease renewal
	var indexes []int
	out := slices.Clone(g.guests)
	for i := range out {
		if out[i].Local == "" {
			continue
		}
		if f, ok := state.GuestOn(s, out[i].Node, out[i].VMID); ok {
			local, indexes = append(local, f), append(indexes, i)
		}
	}
	for i, fresh := range describe(s, c, local) {
		out[indexes[i]] = fresh
	}
	return out
}
