package demotest

import (
	"context"
	"sync"
	"sync/atomic"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// HAReports replaces the reports of HA by those of a cluster with a history: a running manager, tested fence devices,
// a fenced node and a migration. The real backend checks each request first.
type HAReports struct {
	api.HA
	mu     sync.Mutex
	status api.HAStatus
	plan   api.HAPlan
}

// ShowHAHistory makes guest 100 an HA resource and installs the reports. Call it before a server gets n.Backend.
func (n *Node) ShowHAHistory() *HAReports {
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate started\n")
	r := &HAReports{HA: n.Backend.HA, status: haStatus(), plan: plan()}
	n.Backend.HA = r
	return r
}

// alarms replaces the heartbeat service, which needs the cluster network and raises an alarm if a guest runs twice.
type alarms struct{ current atomic.Pointer[api.HAAlarm] }

// SetAlarm lets the node report an alarm until it is acknowledged.
func (n *Node) SetAlarm(sid, text string) {
	n.alarms.current.Store(&api.HAAlarm{SID: sid, Unix: Start, Text: text})
}

func (a *alarms) Alarms(context.Context) (all []api.HAAlarm, _ error) {
	if alarm := a.current.Load(); alarm != nil {
		all = append(all, *alarm)
	}
	return all, nil
}

func (a *alarms) AcknowledgeAlarms(_ context.Context, sid string) error {
	if alarm := a.current.Load(); alarm == nil || alarm.SID != sid && alarm.SID != "vm:"+sid {
		return model.Errorf(model.ErrNotFound, "n1 has no alarm for %s", sid)
	}
	a.current.Store(nil)
	return nil
}

// Change changes the status and the answer to a what-if question.
func (r *HAReports) Change(change func(*api.HAStatus, *api.HAPlan)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&r.status, &r.plan)
}

// HAStatus implements api.HA.
func (r *HAReports) HAStatus(context.Context) (status api.HAStatus, _ error) {
	r.Change(func(s *api.HAStatus, _ *api.HAPlan) { status = *s })
	return status, nil
}

// HANodeStates implements api.HA.
func (r *HAReports) HANodeStates(ctx context.Context) ([]api.HANodeStatus, error) {
	status, err := r.HAStatus(ctx)
	return status.Nodes, err
}

// HAExplain implements api.HA.
func (r *HAReports) HAExplain(ctx context.Context, sid string) (api.HAExplanation, error) {
	_, err := r.HA.HAExplain(ctx, sid)
	return explained(), err
}

// HAWhatIf implements api.HA.
func (r *HAReports) HAWhatIf(ctx context.Context, nodes []string) (plan api.HAPlan, err error) {
	_, err = r.HA.HAWhatIf(ctx, nodes)
	r.Change(func(_ *api.HAStatus, p *api.HAPlan) { plan = *p })
	plan.Lost = nodes
	return plan, err
}

// haStatus returns a status with every kind of entry except an alarm.
func haStatus() api.HAStatus {
	return api.HAStatus{
		Alarms: []api.HAAlarm{}, Manager: "n1", Quorate: true,
		Nodes: []api.HANodeStatus{
			{Node: "n1", State: "online", Epoch: 1, SilenceMS: 400, Rack: "r1"},
			{
				Node: "n2", State: "online", Epoch: 4, SilenceMS: 900, Mode: "maintenance", Rack: "r2",
				Fencing: []api.HAFenceMethod{
					{
						Method: "redfish: n2-bmc", Node: "n2", Grade: "rehearsed", TestedAt: Start, PoweredOff: true,
						TookMS: 2100,
					},
					{
						Method: "ipmi: n2-old", Node: "n2", Grade: "worthless", TestedAt: Start,
						TestError: "the fence method timed out",
						Reason: "the fence device has not passed a test: the last test failed: " +
							"the fence method timed out; repair the device and test it again",
					},
				},
			},
			{
				Node: "n3", State: "fenced", Epoch: 2, SilenceMS: 12000,
				Quarantine: "the node was repeatedly unresponsive recently", Lost: "storage nas",
			},
		},
		Services: []api.HAResource{
			{
				SID: "vm:100", State: "started", Node: "n1", Status: "started", Reason: "running as requested",
				MaxRestart: 3, MaxRelocate: 1, Failback: true, Rebalance: true,
				Protection: &api.HAProtection{SID: "vm:100", VMID: 100, Node: "n1", Verdict: api.HAProtected, To: "n2"},
			},
			{
				SID: "vm:101", State: "started", Node: "n1", Status: "migrate", Target: "n2",
				Reason: "n1 is in maintenance mode", MaxRestart: 1, MaxRelocate: 1,
			},
		},
		Tolerance: &api.HATolerance{
			Nodes: 1, Exact: true, Failed: []string{"n1", "n2"}, Wanted: 2,
			Lost: []api.HAPlacement{
				{
					SID: "vm:101", From: "n1",
					Reason: "no eligible node: n1 is assumed to have failed; n2 is assumed to have failed; " +
						"n3 is fenced",
				},
			},
		},
	}
}

func explained() api.HAExplanation {
	return api.HAExplanation{
		HAResource: haStatus().Services[0], Since: Start, Protected: true, MoveFailures: 2, Away: "n3",
		Command: "migrate to n2",
		Rules:   []string{"shop-near: vm:100 must run on n1 (priority 2), n2"},
		Nodes: []api.HAVerdict{
			{
				Node: "n2", OK: true, Chosen: true,
				Reason: "n2 has 1 other guest and would have 25 % of its memory allocated",
			},
			{Node: "n1", Reason: "n1 is excluded: it is the guest's current node"},
			{Node: "n3", Reason: "n3 is fenced"},
		},
		Log: []api.HADecision{
			{Unix: Start, By: "n1", State: "starting", Node: "n1", Reason: "n3 has failed"},
			{Unix: Start + 60, By: "n1", State: "migrate", Node: "n1", Target: "n2", Reason: "requested by a user"},
		},
	}
}

func plan() api.HAPlan {
	return api.HAPlan{
		Moves: []api.HAPlacement{
			{
				SID: "vm:100", From: "n2", To: "n1", Wanted: true,
				Reason: "n1 has 0 other guests and would have 12 % of its memory allocated, which makes it the best " +
					"eligible node",
			},
			{SID: "vm:101", From: "n2", Wanted: true, Reason: "no eligible node: n1 has no storage slow; n3 is fenced"},
		},
		Down:    []api.HAPlacement{{SID: "vm:102", From: "n2", Reason: "it is not an HA resource and stays on n2"}},
		Quorate: true,
	}
}
