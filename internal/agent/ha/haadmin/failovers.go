package haadmin

import (
	"slices"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/ha"
)

// failoversIn returns the failover history, newest first. A damaged history is empty until the next failover.
func failoversIn(s storecache.Snapshot) []api.HAFailover {
	stored, _ := storecache.Get[ha.Failovers](s, ha.FailoversKey)
	var out []api.HAFailover
	for _, f := range slices.Backward(stored.Value) {
		guests := make([]api.HARecovery, 0, len(f.Guests))
		failed := len(f.Down) > 0
		for _, r := range f.Guests {
			failed = failed || r.Outcome == ha.OutcomeError
			guests = append(guests, api.HARecovery{
				VMID: r.VMID, To: r.To, RecoveredMS: r.RecoveredMS, Outcome: string(r.Outcome), OutcomeMS: r.OutcomeMS,
				Replica: r.Replica, LostSeconds: r.LostSeconds, Container: r.Kind == ha.KindContainer, Reason: r.Reason,
			})
		}
		var down []api.HAStranded
		for _, s := range f.Down {
			down = append(down, api.HAStranded{SID: s.SID(), Reason: s.Reason})
		}
		out = append(out, api.HAFailover{
			Node: f.Node, Epoch: f.Epoch, LastSeenMS: f.LastSeenMS, FencedMS: f.FencedMS, Method: f.Method,
			Shutdown: f.Shutdown, Guests: guests, Down: down, Failed: failed, Truncated: f.Truncated,
		})
	}
	return out
}
