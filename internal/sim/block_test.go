package sim

import (
	"testing"
	"time"
)

// onCeph is the cluster of a seed with one fault. All guests are on storages that QEMU reaches by itself, and that
// accept whatever arrives.
func onCeph(seed uint64, cannotBlock bool, f Fault) *sim {
	s := newSim(Options{Seed: seed, Given: true, Faults: []Fault{f}})
	for _, st := range s.storages {
		st.lateWrites, st.userSpace, st.locks = true, true, false
	}
	for _, n := range s.nodes {
		n.quirks.cannotBlock = cannotBlock
	}
	s.run()
	return s
}

func TestNetworkOutageResetsOnlyNodesThatCannotBlockGuestTraffic(t *testing.T) {
	outage := Fault{At: time.Minute, Kind: faultPartitionAll, For: 2 * time.Minute}
	for seed := range uint64(20) {
		if s := onCeph(seed, false, outage); s.violation != nil || s.result.Resets+s.result.Fencings > 0 {
			t.Errorf("seed %d: %d resets, %d nodes fenced, violation %v", seed, s.result.Resets, s.result.Fencings,
				s.violation)
		}
		if s := onCeph(seed, true, outage); s.violation != nil || s.result.Resets == 0 {
			t.Errorf("seed %d without the block: %d resets, violation %v", seed, s.result.Resets, s.violation)
		}
	}
}

func TestTheWritesOfAnIsolatedOwnerAreHeldBackWithoutAReset(t *testing.T) {
	held, fenced := 0, 0
	for seed := range uint64(40) {
		s := onCeph(seed, false, Fault{At: time.Minute, Kind: faultIsolate, Node: int(seed % 3), For: 30 * time.Second})
		if s.violation != nil || s.result.Resets > 0 {
			t.Errorf("seed %d: %d resets, violation %v", seed, s.result.Resets, s.violation)
		}
		held, fenced = held+s.heldWrites, fenced+s.result.Fencings
	}
	if held == 0 || fenced == 0 {
		t.Errorf("%d writes were held back and %d nodes fenced, so the test shows nothing", held, fenced)
	}
}
