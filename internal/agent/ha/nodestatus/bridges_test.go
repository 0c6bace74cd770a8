package nodestatus_test

import (
	"context"
	"errors"
	"sync"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/host/vnet"
	"sauh.dev/sauh/internal/testutil"
)

func TestBridgeListIsPublishedOrClearedOnError(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(model.LivePrefix+"n1", string(state.MustJSON(model.Live{BootID: n.Agent.BootID})))
	lacksLab := func(err error, names ...string) bool {
		n.Member.Bridges.List = func() ([]string, error) { return names, err }
		testutil.Must(t, n.Member.Bridges.Publish(t.Context()))
		n.Sync()
		return state.NetworkFaults(n.Member.Cache.Snapshot(), "n1", []string{"lab"})["lab"].Missing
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

func TestANewNetworkIsUsableOnceTheNodeReportsIt(t *testing.T) {
	n := agenttest.NewNode(t)
	m := n.Member
	n.Put(model.LivePrefix+"n1", string(state.MustJSON(model.Live{BootID: n.Agent.BootID})))
	bridges := []string{"vmbr0"}
	m.Bridges.List = func() ([]string, error) { return bridges, nil }
	testutil.Must(t, m.Bridges.Publish(t.Context()))
	m.GuestNetworks.Set = func(context.Context, vnet.Spec) map[string]error {
		bridges = []string{"lab", "vmbr0"}
		return nil
	}
	n.Put(sdn.AppliedKey, `{"networks":[{"name":"lab","zone":"z"}]}`)

	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { m.GuestNetworks.Run(ctx) })
	testutil.Eventually(t, "the node's status", func() bool {
		_, ok := m.Cache.Snapshot().Get(sdn.StatusPrefix + "n1")
		return ok
	})
	if faults := state.NetworkFaults(m.Cache.Snapshot(), "n1", []string{"lab"}); len(faults) > 0 {
		t.Errorf("placement refuses the network: %v", faults)
	}
}

func TestBridgeFlushOverwritesConcurrentOlderList(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(model.LivePrefix+"n1", string(state.MustJSON(model.Live{BootID: n.Agent.BootID})))
	older, newer := n.Member.Bridges, n.Member.Bridges
	older.List = func() ([]string, error) { return []string{"vmbr0"}, nil }
	interfere := sync.OnceFunc(func() { testutil.Must(t, older.Publish(t.Context())) })
	newer.List = func() ([]string, error) {
		interfere()
		return []string{"lab", "vmbr0"}, nil
	}
	testutil.Must(t, newer.Flush(t.Context()))
	n.Sync()
	if faults := state.NetworkFaults(n.Member.Cache.Snapshot(), "n1", []string{"lab"}); len(faults) > 0 {
		t.Errorf("the older list remains: %v", faults)
	}
}
