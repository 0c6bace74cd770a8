package sim

import (
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// isolatedContainers isolates a node for a minute in a cluster that has only containers. Their storage has no late
// writes (writes that reach the storage after their guest was frozen or killed), locks or fencing of its own.
func isolatedContainers(seed uint64, mutation string) *sim {
	outage := Fault{At: time.Minute, Kind: faultIsolate, Node: int(seed % 2), For: time.Minute}
	s := newSim(Options{Seed: seed, Given: true, Faults: []Fault{outage}, Mutation: mutation})
	for _, st := range s.storages {
		st.lateWrites, st.locks = false, false
	}
	for _, g := range s.guests {
		g.sid = model.CT.SID(g.id)
	}
	s.fencing = false
	s.makeStore()
	s.run()
	return s
}

func TestStorageDaemonPreventsLateWritesThatLoopDeviceAllows(t *testing.T) {
	const seeds = 10
	found := 0
	for seed := range uint64(seeds) {
		s := isolatedContainers(seed, "")
		if s.violation != nil || s.result.Resets > 0 {
			t.Errorf("seed %d: %d resets, violation %v", seed, s.result.Resets, s.violation)
		}
		if v := isolatedContainers(seed, "plain-loop").violation; v != nil && v.Rule == ruleLateWrite {
			found++
			if s.heldWritebacks == 0 {
				t.Errorf("seed %d: the daemon held nothing back", seed)
			}
		}
	}
	if found < seeds/2 {
		t.Errorf("a plain loop device wrote late in only %d of %d runs", found, seeds)
	}
}
