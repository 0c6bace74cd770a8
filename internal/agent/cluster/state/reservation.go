package state

import (
	"time"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
)

// ReservationPrefix + vmid is the key of a [Reservation].
const ReservationPrefix = "launch/id/"

// Reservation keeps an ID from being suggested while a launch prepares its guest. It is only a hint: [NewGuest.Commit]
// decides who gets an ID.
type Reservation struct {
	Node      string `json:"node"`
	MemoryMiB int64  `json:"memory_mib"`
	// Until ends the reservation of an agent that has died, in Unix seconds.
	Until int64 `json:"until"`
}

// ReservationsIn returns the reservations that have not expired.
func ReservationsIn(snap storecache.Snapshot, now time.Time) map[model.VMID]Reservation {
	all, _ := storecache.List[Reservation](snap, ReservationPrefix) // one that cannot be read reserves nothing
	out := map[model.VMID]Reservation{}
	for name, r := range all {
		if id, err := model.ParseVMID(name); err == nil && now.Unix() < r.Value.Until {
			out[id] = r.Value
		}
	}
	return out
}
