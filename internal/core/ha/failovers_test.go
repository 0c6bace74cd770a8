package ha_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/ha"
)

func TestTheFailoverHistoryTakesEventsTwiceAndOutOfOrder(t *testing.T) {
	var h ha.Failovers
	for range 2 {
		h.Recovered("n3", 4, ha.Recovery{VMID: 100, To: "n1", Revision: 7, RecoveredMS: 3100})
		h.Fenced(ha.Failover{Node: "n3", Epoch: 4, LastSeenMS: 1000, FencedMS: 3000, Method: "ipmi: n3"})
		h.Ended(7, ha.OutcomeStarted, "n2", 4000)
		h.Ended(7, ha.OutcomeError, "n1", 9000)
	}
	h.Fenced(ha.Failover{Node: "n3", Epoch: 4, FencedMS: 8000})
	want := ha.Failovers{
		{Node: "n3", Epoch: 4, LastSeenMS: 1000, FencedMS: 3000, Method: "ipmi: n3", Guests: []ha.Recovery{
			{VMID: 100, To: "n2", Revision: 7, RecoveredMS: 3100, Outcome: ha.OutcomeStarted, OutcomeMS: 4000},
		}},
		{Node: "n3", Epoch: 4, FencedMS: 8000},
	}
	if diff := cmp.Diff(want, h); diff != "" {
		t.Error(diff)
	}
}

func TestTheFailoverHistoryIsBounded(t *testing.T) {
	var h ha.Failovers
	for epoch := range uint64(ha.MaxFailovers + 5) {
		h.Recovered("n2", epoch, ha.Recovery{Revision: int64(epoch)})
	}
	if len(h) != ha.MaxFailovers || h[0].Epoch != 5 {
		t.Errorf("%d failovers, the oldest of epoch %d", len(h), h[0].Epoch)
	}
	for i := range int64(ha.MaxRecoveries + 1) {
		h.Recovered("n3", 1, ha.Recovery{Revision: 1000 + i})
	}
	if len(h) != 1 || len(h[0].Guests) != ha.MaxRecoveries || !h[0].Truncated {
		t.Errorf("%d failovers, the oldest with %d guests", len(h), len(h[0].Guests))
	}
}
