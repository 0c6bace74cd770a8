package ha

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/api"
)

func TestAFailoverIsPrintedWithTheDurationOfEachStep(t *testing.T) {
	var out strings.Builder
	for _, f := range failoverHistory() {
		printFailover(func(int64) string { return "TIME" }, &out, f)
	}
	want := `n3 stopped responding (TIME) and was fenced by redfish: n3-bmc after 2.1s.
		SID TO RECOVERED OUTCOME DATA LOSS
		vm:100 n1 after 2.15s started after 2.9s -
		vm:101 n2 after 2.16s not started yet up to 42.0 s
		n2 stopped responding (TIME) and was fenced by lease expiry after 10.5s.
		SID TO RECOVERED OUTCOME DATA LOSS
		vm:102 n1 after 10.6s stopped after 10.6s -`
	if diff := cmp.Diff(strings.Fields(want), strings.Fields(out.String())); diff != "" {
		t.Error(diff)
	}
}

// failoverHistory is a failover by a fence device with each kind of recovery, after one by the lease.
func failoverHistory() []api.HAFailover {
	const at = 1767323045000
	return []api.HAFailover{
		{
			Node: "n3", Epoch: 2, LastSeenMS: at, FencedMS: at + 2100, Method: "redfish: n3-bmc",
			Guests: []api.HARecovery{
				{VMID: 100, To: "n1", RecoveredMS: at + 2150, Outcome: "started", OutcomeMS: at + 2900},
				{VMID: 101, To: "n2", RecoveredMS: at + 2160, Replica: true, LostSeconds: 42},
			},
		},
		{
			Node: "n2", Epoch: 4, LastSeenMS: at - 60_000, FencedMS: at - 49_500,
			Guests: []api.HARecovery{
				{VMID: 102, To: "n1", RecoveredMS: at - 49_400, Outcome: "stopped", OutcomeMS: at - 49_400},
			},
		},
	}
}
