package haadmin_test

import (
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/testutil"
)

func TestInvalidResourcesFileFallsBackToLastValidOne(t *testing.T) {
	n := agenttest.NewAPINode(t, 100)
	b, ctx := n.Member.Backend, t.Context()
	n.Put(state.HARulesKey, "node-affinity: home\n\tresources vm:100\n\tnodes n1\n")
	for _, key := range []string{state.HAResourcesKey, state.HARulesKey} {
		n.Put(state.LastValidKey(key), n.Get(key))
		n.Put(key, "nothing: of\nthis can be read\n")
	}

	status := testutil.Value(b.HA.HAStatus(ctx))(t)
	if len(status.Services) != 1 || status.Services[0].Node != "n1" || status.Tolerance == nil {
		t.Errorf("the status has the guests %+v and the tolerance %v", status.Services, status.Tolerance)
	}
	if !slices.ContainsFunc(status.Problems, func(c doctor.Issue) bool {
		return c.Code == doctor.ConfigUnreadable && strings.HasPrefix(c.Text, "ha/resources.cfg")
	}) {
		t.Errorf("the invalid file is not among the problems %q", status.Problems)
	}
	if all, err := b.HA.HAResources(ctx); err != nil || len(all) != 1 {
		t.Errorf("the resources are %+v: %v", all, err)
	}
	if x, err := b.HA.HAExplain(ctx, "vm:100"); err != nil || len(x.Rules) != 1 {
		t.Errorf("the explanation has the rules %q: %v", x.Rules, err)
	}
	if guests := testutil.Value(b.Guests.ListLocal(ctx))(t); guests[0].HA != "started" {
		t.Errorf("the guest list has the HA state %q", guests[0].HA)
	}
	// HA would undo a stop that cannot be recorded.
	err := n.Run(b.Power.Stop(ctx, 100, api.PowerRequest{}))
	if err == nil || !strings.Contains(err.Error(), "ha/resources.cfg") {
		t.Errorf("stop: got %v, want an error that names the file", err)
	}
	wantInvalid(t, b.HA.HASet(ctx, "vm:100", set("max_restart", "3")), "ha/resources.cfg", 2, "fix this error")
}
