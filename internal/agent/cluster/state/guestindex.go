package state

import (
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
)

// GuestIndex keeps a value for each guest, and derives it again only when that guest's configuration has changed. It is
// for loops that would otherwise read all configurations each time. It is not safe for concurrent use.
type GuestIndex[T any] struct {
	// Path limits the index to one node's guests, as in "n1/". It is empty for all guests.
	Path string
	// Derive returns a guest's value, or false to leave the guest out.
	Derive func(Guest) (T, bool)

	seen   storecache.Snapshot
	values map[string]T
}

// At returns the values as of s, by store key, and whether any of them may differ from the previous call's. The map is
// valid until the next call and must not be modified.
func (x *GuestIndex[T]) At(s storecache.Snapshot) (values map[string]T, changed bool) {
	if x.values == nil {
		x.values = map[string]T{}
	}
	for e := range s.Changes(x.seen, NodesPrefix+x.Path) {
		node, id, ok := model.ParseGuestConfigKey(e.Key)
		if !ok {
			continue
		}
		if _, had := x.values[e.Key]; had {
			delete(x.values, e.Key)
			changed = true
		}
		if e.Deleted || IsStray(s, e.Key) {
			continue
		}
		if v, keep := x.Derive(GuestOf(s, e.Key, e.Value, node, id)); keep {
			x.values[e.Key], changed = v, true
		}
	}
	x.seen = s
	return x.values, changed
}
