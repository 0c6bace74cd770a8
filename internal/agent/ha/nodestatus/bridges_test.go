package nodestatus_test

import (
	"errors"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestANodePublishesItsBridgesOrNothing(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(model.LivePrefix+"n1", string(state.MustJSON(model.Live{BootID: n.Agent.BootID})))
	lacksLab := func(err error, names ...string) bool {
		n.Member.Bridges.List = func() ([]string, error) { return names, err }
		testutil.Must(t, n.Member.Bridges.Publish(t.Context()))
		n.Sync()
		return state.NetworkFaults(n.Member.Mirror.Snapshot(), "n1", []string{"lab"})["lab"].Missing
	}
	if lacksLab(nil, "lab", "vmbr0") || !lacksLab(nil, "vmbr0") {
		t.Error("the record does not follow the bridges")
	}
	if before := n.Cluster.Revision(); !lacksLab(nil, "vmbr0") || n.Cluster.Revision() != before {
		t.Error("an unchanged record was written again")
	}
	if lacksLab(errors.New("interrupted")) {
		t.Error("the old record still counts although the bridges cannot be listed")
	}
}
