package hacontrol_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestLastValidFileSurvivesRestart(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Put(model.ManagerKey, `{"node":"n1","term":1}`)
	n.Put(state.DatacenterKey, "ha: shutdown_policy=freeze\n")
	n.Member.Manager.SaveLastValid(t.Context())
	want, err := hacontrol.ReadCluster(n.Member.Cache.Snapshot(), &state.RuleCache{})
	testutil.Must(t, err)
	for _, key := range []string{
		state.HAResourcesKey, state.StorageCfgKey, state.HARulesKey, state.HAGroupsKey, state.DatacenterKey,
	} {
		n.Put(key, "nothing: of\nthis can be read\n")
	}
	n.Member.Manager.SaveLastValid(t.Context()) // an invalid file is not saved
	got, err := hacontrol.ReadCluster(n.Member.Cache.Snapshot(), &state.RuleCache{})
	testutil.Must(t, err)
	if diff := cmp.Diff(*want.States(), *got.States()); diff != "" {
		t.Errorf("resources:\n%s", diff)
	}
	if len(*got.Storages()) != len(*want.Storages()) || got.Policy().Shutdown != "freeze" {
		t.Errorf("got %d storages and %+v", len(*got.Storages()), *got.Policy())
	}
	set, err := n.Member.Storages.Read(t.Context())
	if err != nil || len(set.All) != len(*want.Storages()) {
		t.Errorf("a start finds %d storages: %v", len(set.All), err)
	}
}
