package haadmin_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

const (
	statusKey = model.HAStatusPrefix + "vm:100"
	refusal   = "service 'vm:100' in error state, must be disabled and fixed first; find the cause with " +
		"`sauh ha explain vm:100`, run `sauh ha set vm:100 --state disabled`, and retry"
)

func nodeWithFailedResource(t *testing.T) *agenttest.Node {
	t.Helper()
	n := agenttest.NewAPINode(t, 100)
	n.Put(statusKey, `{"state":"error","node":"n1"}`)
	return n
}

func TestRequestsThatHAWouldIgnoreInTheErrorStateAreRefused(t *testing.T) {
	n, ctx := nodeWithFailedResource(t), t.Context()
	b, before := n.Member.Backend, n.Get(state.HAResourcesKey)
	_, start := b.Power.Start(ctx, 100, api.PowerRequest{})
	for _, err := range []error{
		start, b.HA.HASet(ctx, "vm:100", set("state", "started")), b.HA.HASet(ctx, "vm:100", set("state", "enabled")),
		b.HA.HASet(ctx, "vm:100", set("state", "stopped")), b.Services.StopService(ctx, "vm:100", time.Minute),
	} {
		testutil.WantError(t, err, model.ErrBusy, refusal)
	}
	if got := n.Get(state.HAResourcesKey); got != before {
		t.Errorf("a refusal changed the file to %q", got)
	}
	testutil.Must(t, b.HA.HASet(ctx, "vm:100", set("max_restart", "3")))
	testutil.Must(t, b.HA.HASet(ctx, "vm:100", set("state", "ignored")))
}

func TestAStartRightAfterDisablingWaitsUntilTheErrorIsCleared(t *testing.T) {
	n := nodeWithFailedResource(t)
	h := n.Member.Backend.HA
	testutil.Must(t, h.HASet(t.Context(), "vm:100", set("state", "disabled")))
	n.Sync()

	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := h.HASet(ctx, "vm:100", set("state", "started")); err == nil || strings.Contains(err.Error(), refusal) {
		t.Errorf("while the error lasts: %v", err)
	}

	done := make(chan error, 1)
	go func() { done <- h.HASet(t.Context(), "vm:100", set("state", "started")) }()
	n.Put(statusKey, `{"state":"stopped","node":"n1"}`)
	testutil.Must(t, <-done)
	if got := n.Get(state.HAResourcesKey); !strings.Contains(got, "state started") {
		t.Errorf("resources.cfg: %q", got)
	}
}

func TestStartingADisabledResourceRequestsThatItRuns(t *testing.T) {
	n := agenttest.NewAPINode(t, 100)
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate disabled\n")
	n.Put(state.DatacenterKey, "crs: ha-rebalance-on-start=1\n") // leaves the start to the manager
	testutil.Must(t, n.Run(n.Member.Backend.Power.Start(t.Context(), 100, api.PowerRequest{})))
	if got := n.Get(state.HAResourcesKey); strings.Contains(got, "disabled") {
		t.Errorf("resources.cfg: %q", got)
	}
}
