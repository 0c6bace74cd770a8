package state

import (
	"time"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
)

// ReservationPrefix + vmid is the key of a [Reservation].
const ReservationPrefix = "launch/id/"

// Reservation keeps an ID from being suggested as the next free one while a launch task prepares a guest with it. It is
// only a hint: [NewGuest.Commit] decides which request gets an ID.
type Reservation struct {
	Node      string `json:"node"`
	MemoryMiB int64  `json:"memory_mib"`
	// Until is when the reservation expires, in Unix seconds, in case its agent has died.
	Until int64 `json:"until"`
}

// ReservationsIn returns the reservations that have not expired.
func ReservationsIn(snap storecache.Snapshot, now time.Time) map[model.VMID]Reservation {
	all, _ := storecache.List[Reservation](snap, ReservationPrefix) // a record that cannot be decoded reserves nothing
	out := map[model.VMID]Reservation{}
	for name, r := range all {
		if id, err := model.ParseVMID(name); err == nil && now.Unix() < r.Value.Until {
			out[id] = r.Value
		}
	}
	return out
}
