package hacontrol_test

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// runHistory runs the recorder of a node until stop is called.
func runHistory(t *testing.T, n *agenttest.Node, node string) (h *hacontrol.History, stop func()) {
	t.Helper()
	h = hacontrol.NewHistory(node, slog.New(slog.DiscardHandler), n.Member.Store, n.Member.Cache)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { h.Run(ctx) })
	stop = func() { cancel(); wg.Wait() }
	t.Cleanup(stop)
	return h, stop
}

// awaitHistory waits until the API reports want, apart from its times.
func awaitHistory(t *testing.T, n *agenttest.Node, want ...api.HAFailover) []api.HAFailover {
	t.Helper()
	changed, stop := n.Member.Cache.Subscribe()
	defer stop()
	timeout := time.After(30 * time.Second)
	for {
		st, err := n.Member.Backend.HA.HAStatus(t.Context())
		testutil.Must(t, err)
		diff := cmp.Diff(want, st.Failovers, cmpopts.IgnoreFields(api.HAFailover{}, "LastSeenMS", "FencedMS"),
			cmpopts.IgnoreFields(api.HARecovery{}, "RecoveredMS", "OutcomeMS"))
		if diff == "" {
			return st.Failovers
		}
		select {
		case <-changed:
		case <-timeout:
			t.Fatal(diff)
		}
	}
}

func TestTheNextManagerCompletesTheRecordOfAFailover(t *testing.T) {
	n := agenttest.NewAPINode(t, 100, 101)
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate started\n\nvm: 101\n\tstate stopped\n")
	n.Put(ha.FailoversKey, "damaged")
	n.Put(model.ManagerKey, string(state.MustJSON(model.Manager{Node: "n1"})))
	// The epoch is a counter that rises each time the node is fenced.
	fenced := model.Live{Epoch: 2, Fenced: true}
	n.Put(model.LivePrefix+"n3", string(state.MustJSON(fenced)))
	// This status is older than the recovery, so it is not its outcome.
	n.Put(model.HAStatusPrefix+"vm:100", string(state.MustJSON(ha.Status{State: ha.StatusStarted, Node: "n3"})))

	first, stop := runHistory(t, n, "n1")
	do := first.Recording(func(_ context.Context, a ha.Action) (int64, error) {
		if cut, ok := a.(ha.FenceNode); ok && cut.Node == "n2" {
			return 0, store.ErrConflict
		}
		return n.Put("test/action", a.Key()), nil
	})
	if _, err := do(t.Context(), ha.FenceNode{Node: "n2"}); !errors.Is(err, store.ErrConflict) {
		t.Fatalf("a failed action returned %v", err)
	}
	for _, a := range []ha.Action{
		ha.FenceNode{Node: "n3", NewLive: fenced, Method: "ipmi: n3", Unresponsive: 3 * time.Second},
		ha.Recover{VMID: 100, From: "n3", To: "n1", Replica: &ha.Replica{Failover: model.Failover{Lost: 42}}},
		ha.Recover{VMID: 101, From: "n3", To: "n2"},
	} {
		_, err := do(t.Context(), a)
		testutil.Must(t, err)
	}
	want := api.HAFailover{Node: "n3", Epoch: 2, Method: "ipmi: n3", Guests: []api.HARecovery{
		{VMID: 100, To: "n1", Replica: true, LostSeconds: 42}, {VMID: 101, To: "n2", Outcome: "stopped"},
	}}
	awaitHistory(t, n, want)
	stop()

	n.Put(model.HAStatusPrefix+"vm:100", string(state.MustJSON(ha.Status{State: ha.StatusStarted, Node: "n2"})))
	n.Put(model.ManagerKey, string(state.MustJSON(model.Manager{Node: "n2"})))
	runHistory(t, n, "n2")
	want.Guests[0].To, want.Guests[0].Outcome = "n2", "started"
	f := awaitHistory(t, n, want)[0]
	if g := f.Guests[0]; f.FencedMS-f.LastSeenMS < 3000 || g.RecoveredMS < f.FencedMS || g.OutcomeMS < g.RecoveredMS {
		t.Errorf("the times are out of order: %+v", f)
	}
}

func TestTheHistoryNamesTheGuestsThatStayedDownAndWhy(t *testing.T) {
	n := agenttest.NewAPINode(t, 100)
	n.Put(state.HAResourcesKey, "vm: 100\n\nvm: 101\n\nvm: 102\n\nvm: 103\n\tstate stopped\n")
	n.Put(model.ManagerKey, string(state.MustJSON(model.Manager{Node: "n1"})))
	n.Put(model.LivePrefix+"n3", string(state.MustJSON(model.Live{Epoch: 2, Fenced: true})))
	n.Put(ha.FailoversKey, string(state.MustJSON(ha.Failovers{
		{Node: "n3", Epoch: 1, FencedMS: 1},
		{Node: "n3", Epoch: 2, FencedMS: 2, Guests: []ha.Recovery{{VMID: 100, To: "n1", Revision: 1}}},
	})))
	for id, st := range map[model.VMID]ha.Status{
		100: {State: ha.StatusError, Node: "n1", Reason: "no bridge"},
		101: {State: ha.StatusRecovery, Node: "n3", Reason: "vm:101 cannot be recovered: no replica"},
		102: {State: ha.StatusFence, Node: "n3", Reason: "the recovery keeps failing"},
		103: {State: ha.StatusRecovery, Node: "n3", Reason: "it need not run"},
	} {
		n.Put(model.GuestConfigKey(st.Node, id), "memory: 64\n")
		n.Put(model.HAStatusPrefix+id.SID(), string(state.MustJSON(st)))
	}
	runHistory(t, n, "n1")
	awaitHistory(t, n, api.HAFailover{
		Node: "n3", Epoch: 2, Failed: true,
		Guests: []api.HARecovery{{VMID: 100, To: "n1", Outcome: "error", Reason: "no bridge"}},
		Down: []api.HAStranded{
			{SID: "vm:101", Reason: "no replica"}, {SID: "vm:102", Reason: "the recovery keeps failing"},
		},
	}, api.HAFailover{Node: "n3", Epoch: 1, Guests: []api.HARecovery{}})
}
