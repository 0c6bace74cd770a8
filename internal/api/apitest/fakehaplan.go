package apitest

import (
	"context"

	"sauh.dev/sauh/internal/api"
)

// HAMaintenancePlan answers with the moves of Plan. The guests that Plan leaves down are migrated to n1.
func (r haRole) HAMaintenancePlan(ctx context.Context, nodes []string) (api.HAPlan, error) {
	p, err := r.HAWhatIf(ctx, nodes)
	for _, d := range p.Down {
		p.Unmanaged = append(p.Unmanaged, api.HAPlacement{SID: d.SID, From: d.From, To: "n1"})
	}
	p.Down = []api.HAPlacement{}
	return p, err
}

// FailoverHistory is a failover by a fence device with each kind of recovery, after one by the lease.
func FailoverHistory() []api.HAFailover {
	const at = Start * 1000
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
			Guests: []api.HARecovery{{VMID: 102, To: "n1", RecoveredMS: at - 49_400, Outcome: "stopped", OutcomeMS: at - 49_400}},
		},
	}
}
