package ha_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

// A failover is identified by its node and epoch, a counter that rises each time the node is fenced.
func TestFailoverHistoryToleratesDuplicateAndReorderedEvents(t *testing.T) {
	var h ha.Failovers
	for range 2 {
		h.Recovered("n3", 4, ha.Recovery{VMID: 100, To: "n1", Revision: 7, RecoveredMS: 3100})
		h.Fenced(ha.Failover{Node: "n3", Epoch: 4, LastSeenMS: 1000, FencedMS: 3000, Method: "ipmi: n3"})
		h.Ended(7, ha.OutcomeStarted, "n2", "running", 4000)
		h.Ended(7, ha.OutcomeError, "n1", "late", 9000)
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

func TestAGuestStaysDownInTheHistoryUntilItIsRecovered(t *testing.T) {
	var h ha.Failovers
	h.Fenced(ha.Failover{Node: "n3", Epoch: 4})
	for range 2 {
		h.StayedDown("n3", 4, ha.Stranded{VMID: 100, Reason: "vm:100 cannot be recovered: no replica"})
		h.StayedDown("n3", 4, ha.Stranded{VMID: 101})
		h.Recovered("n3", 4, ha.Recovery{VMID: 101, Revision: 7})
	}
	if diff := cmp.Diff([]ha.Stranded{{VMID: 100, Reason: "no replica"}}, h[0].Down); diff != "" {
		t.Error(diff)
	}
	for id := range model.VMID(ha.MaxRecoveries) {
		h.StayedDown("n3", 4, ha.Stranded{VMID: 1000 + id, Reason: strings.Repeat("long", 1000)})
	}
	if text, _ := json.Marshal(h); len(text) > 128<<10 || !h[0].Truncated || h[0].Down[0].Reason == "" {
		t.Errorf("%d bytes, truncated: %v", len(text), h[0].Truncated)
	}
}
