package haadmin_test

import (
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/haadmin"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestTheMaintenancePlanHasDestinationsBlockersAndUnmanagedGuests(t *testing.T) {
	n := agenttest.NewAPINode(t, 100, 101, 102)
	n.Storage("local", "")
	n.Put(model.GuestConfigKey("n1", 102), "memory: 512\nvirtio0: local:102/disk.raw,size=1G\n")
	n.Put(model.GuestConfigKey("n1", 103), "memory: 512\n")
	n.Put(model.GuestConfigKey("n1", 104), "memory: 512\ntemplate: 1\n")
	n.Put(model.GuestConfigKey("n1", 105), "memory: 65536\n")
	for _, sid := range []string{"vm:100", "vm:101", "vm:102"} {
		n.Put(model.HAStatusPrefix+sid, string(state.MustJSON(ha.Status{State: ha.StatusStarted, Node: "n1"})))
	}
	before := n.Dump()
	plan, err := n.Member.Backend.HA.HAMaintenancePlan(t.Context(), []string{"n1"})
	testutil.Must(t, err)
	summary := func(all []api.HAPlacement) (out []string) {
		for _, p := range all {
			if p.To == "" && p.Reason == "" {
				t.Errorf("%s is not moved, and has no reason", p.SID)
			}
			out = append(out, fmt.Sprintf("%s>%s", p.SID, p.To))
		}
		return out
	}
	want := [][]string{{"vm:100>n2", "vm:101>n3", "vm:102>"}, {"vm:103>n2", "vm:105>"}}
	if diff := cmp.Diff(want, [][]string{summary(plan.Moves), summary(plan.Unmanaged)}); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff(before, n.Dump()); diff != "" {
		t.Errorf("the plan changed the store: %s", diff)
	}

	n.Put(model.HAModeKey, string(state.MustJSON(ha.Mode{Disarm: ha.DisarmFreeze})))
	plan, err = n.Member.Backend.HA.HAMaintenancePlan(t.Context(), []string{"n1"})
	testutil.Must(t, err)
	if got := plan.Moves[0]; got.To != "" || got.Reason != "HA is disarmed" {
		t.Errorf("while HA is disarmed: %+v", got)
	}
}

func TestTheFenceFileListsDisabledDevices(t *testing.T) {
	n := agenttest.NewAPINode(t)
	n.Put(state.FenceCfgKey, "ceph: blocklist\n\tstorages nas\n\tdisable 1\n")
	file, err := haadmin.NewFenceDevices(haadmin.FenceDevicesDeps{Cache: n.Member.Cache}).FenceFile(t.Context())
	testutil.Must(t, err)
	want := []api.HAFenceDevice{
		{Type: "ceph", ID: "blocklist", Values: map[string]string{"storages": "nas", "disable": "1"}},
	}
	if diff := cmp.Diff(want, file.Devices); diff != "" {
		t.Error(diff)
	}
}

func TestALossOfQuorumFreezesTheHAGuestsOfTheRemainingNode(t *testing.T) {
	n := agenttest.NewAPINode(t, 100, 101)
	for id, st := range map[string]ha.StatusState{"100": ha.StatusStarted, "101": ha.StatusStopped} {
		n.Put(model.HAStatusPrefix+"vm:"+id, string(state.MustJSON(ha.Status{State: st, Node: "n1"})))
		// The protection record says which node may run an HA-managed guest.
		n.Put(model.ProtectedPrefix+id, `{"node":"n1"}`)
	}
	frozen := func(nodes ...string) (sids []string) {
		for _, g := range testutil.Value(n.Member.Backend.HA.HAWhatIf(t.Context(), nodes))(t).Frozen {
			sids = append(sids, g.SID)
		}
		return sids
	}
	got := [][]string{frozen("n2", "n3"), frozen("n2"), frozen("n1", "n2")}
	if diff := cmp.Diff([][]string{{"vm:100"}, nil, nil}, got); diff != "" {
		t.Error(diff)
	}

	n.Put(state.HARulesKey, "node-affinity: two\n\tresources vm:100\n\tnodes n1,n3\n\tstrict 1\n")
	tolerance := testutil.Value(n.Member.Backend.HA.HAStatus(t.Context()))(t).Tolerance
	if tolerance.Nodes != 1 || len(tolerance.Lost) != 2 || !tolerance.Quorum {
		t.Errorf("two failures strand a guest and break quorum, but got %+v", tolerance)
	}
}
