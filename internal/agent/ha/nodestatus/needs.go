package nodestatus

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
)

// needs tracks the storages that any guest of the cluster uses, and the bridges of this node's guests.
type needs struct {
	mu       sync.Mutex
	guests   state.GuestIndex[guestNeeds] // guarded by mu, as all below
	storages map[string]bool
	bridges  []string
}

type guestNeeds struct{ storages, bridges []string }

func newNeeds(node, defaultBridge string) *needs {
	return &needs{guests: state.GuestIndex[guestNeeds]{Derive: func(g state.Guest) (n guestNeeds, needed bool) {
		n.storages, _ = state.VolumesOf(g.Config.Disks(), nil)
		if g.Node == node {
			for _, nic := range g.Config.Nets() {
				n.bridges = append(n.bridges, cmp.Or(nic.Bridge, defaultBridge))
			}
		}
		return n, len(n.storages)+len(n.bridges) > 0
	}}}
}

// at returns the storages and the sorted bridges as of s. The caller must not modify the map.
func (n *needs) at(s storecache.Snapshot) (storages map[string]bool, bridges []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if all, changed := n.guests.At(s); changed {
		n.storages = map[string]bool{}
		bridges := map[string]bool{}
		for _, g := range all {
			for _, name := range g.storages {
				n.storages[name] = true
			}
			for _, name := range g.bridges {
				bridges[name] = true
			}
		}
		n.bridges = slices.Sorted(maps.Keys(bridges))
	}
	return n.storages, slices.Clone(n.bridges)
}
