package inventory_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestListsShowTheHAManagersStateAndAMigrationAsALock(t *testing.T) {
	n := agenttest.NewAPINode(t, 100)
	for _, other := range []string{"n2", "n3"} { // which would be asked for their guests
		n.Delete(model.NodePrefix + other)
	}
	n.Put(model.GuestConfigKey("n1", 100), "memory: 1024\nballoon: 512\nserial0: socket\n")
	row := func() model.Guest {
		n.Sync()
		all, err := n.Member.Backend.Guests.List(t.Context())
		testutil.Must(t, err)
		return all[0]
	}
	if g := row(); g.HA != "started" || g.HAStatus != "" || g.Lock != "" || !g.Serial || g.BalloonMinMiB != 512 {
		t.Errorf("at first: %+v", g)
	}
	n.Put(model.HAStatusPrefix+"vm:100", string(state.MustJSON(ha.Status{State: ha.StatusMigrate})))
	n.Put(model.IntentPrefix+"100", string(state.MustJSON(model.Intent{Source: "n1", Target: "n2"})))
	if g := row(); g.HA != "started" || g.HAStatus != "migrate" || g.Lock != "migrate" {
		t.Errorf("during a migration: %+v", g)
	}

	n.Put(model.HARequestPrefix+"n1", string(state.MustJSON(ha.NodeRequest{Maintenance: true})))
	n.Sync()
	nodes, err := n.Member.Backend.HA.HANodeStates(t.Context())
	testutil.Must(t, err)
	if len(nodes) != 1 || nodes[0].Mode != "maintenance" {
		t.Errorf("with n1 in maintenance mode: %+v", nodes)
	}
}
