package hacontrol_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/agent/transfer/migration"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestAGuestIsNotStoppedForATargetThatDeclinesIt(t *testing.T) {
	n := agenttest.NewHANode(t)
	source := n.Member.MigrationSource
	source.Liveness = agenttest.AllOnline{Cache: n.Member.Cache}
	source.Peers = n.Receiver(func(w http.ResponseWriter, req *http.Request) {
		var r migration.CheckRequest
		if err := json.NewDecoder(req.Body).Decode(&r); err != nil || !r.Start || !r.Handover {
			t.Errorf("request %+v: %v", r, err)
		}
		fmt.Fprint(w, `{"error":"node n2 cannot accept guest 100: no hook script"}`)
	})
	rev := n.Put(model.HAStatusPrefix+"vm:100", `{"state":"relocate","node":"n1","target":"n2"}`)
	n.AddRunning(100)
	_, err := n.Member.Worker.Do(t.Context(), ha.Stop{VMID: 100, Target: "n2", StatusRevision: rev})
	if hacontrol.FailKind(err) != ha.FailRefused || !strings.Contains(err.Error(), "no hook script") {
		t.Errorf("got %v", err)
	}
	if tasks := testutil.Value(n.Agent.Tasks.ListTasks(t.Context()))(t); len(tasks) > 0 {
		t.Errorf("tasks were started: %+v", tasks)
	}
}

func TestReleaseOfAnExitedGuestIsRetried(t *testing.T) {
	n := agenttest.NewHANode(t)
	// The guard is the node's self-fencing daemon, with which HA-managed guests are registered.
	g := n.StartGuard()
	g.SetGroups(lease.GroupStatus{Name: "100"}, lease.GroupStatus{Name: "101"},
		lease.GroupStatus{Name: "102"})
	testutil.Must(t, n.Member.Liveness.Refresh(t.Context()))
	n.AddRunning(101)
	defer testutil.Value(n.Member.Worker.Locks.TryLock(102, "start"))(t)()
	refusals := 2
	g.SetHandler(func(c agenttest.GuardCall) error {
		if c.Op == "unprotect" && refusals > 0 {
			refusals--
			return model.Errorf(model.ErrUnavailable, "no valid lease")
		}
		return nil
	})
	w := n.Member.Worker
	w.Lease, w.Params.NoQuorumPoll = agenttest.AllOnline{}, time.Millisecond
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { w.ReleaseExited(ctx) })
	testutil.Eventually(t, "the exited guest is released", func() bool {
		return n.Member.Processes.CheckAbsent(100) == nil
	})
	cancel()
	wg.Wait()
	if left := n.Member.Liveness.Guarded(); !left["101"] || !left["102"] {
		t.Errorf("a running or starting guest was released; the guard has %v", left)
	}
}
