package server_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api"
)

func TestFailoverHistoryAndMaintenancePlan(t *testing.T) {
	n := demotest.New(t)
	n.ShowHAHistory().Change(func(s *api.HAStatus, _ *api.HAPlan) {
		*s = api.HAStatus{Manager: "n1", Quorate: true, Failovers: failoverHistory()}
	})
	n.SetOnline("n2")
	transcript(t, "hahistory", n, `
GET /sauh/ha/status
GET /sauh/ha/status?failovers=1
GET /sauh/ha/what-if?nodes=n1&maintenance=1
GET /sauh/ha/what-if?nodes=n9&maintenance=1
`)
}

// failoverHistory returns a failover after lease expiry, and a later one by a fence device that has each kind of
// recovery.
func failoverHistory() []api.HAFailover {
	const at = demotest.Start * 1000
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
