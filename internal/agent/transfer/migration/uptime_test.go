package migration_test

import (
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/testutil"
)

func TestAGuestKeepsItsUptimeThroughLiveMigrations(t *testing.T) {
	source, _, _ := agenttest.NewStartNode(t)
	source.AddRunningVM(agenttest.RunningSpec())
	p := qemuvm.Of(source.Member.Processes.Get(100))
	sent := p.MigratingSpec()
	if sent.Booted != p.Facts().Started.Unix() {
		t.Fatalf("the source sends %d as the time of the start", sent.Booted)
	}
	sent.Booted -= 3600

	target, _, _ := agenttest.NewStartNode(t)
	set := testutil.Value(target.Member.Storages.Cached())(t)
	arrived := testutil.Value(target.Member.Runtime.IncomingSpec(t.Context(), 100, state.MustJSON(sent), set))(t)
	target.AddRunningVM(arrived)
	row := testutil.Value(target.Member.Inventory.Get(t.Context(), 100))(t)
	if row.Uptime < 3600 || row.Uptime > time.Now().Unix()-sent.Booted {
		t.Errorf("uptime %d s, want an hour", row.Uptime)
	}
	if again := qemuvm.Of(target.Member.Processes.Get(100)).MigratingSpec().Booted; again != sent.Booted {
		t.Errorf("the next migration sends %d, want %d", again, sent.Booted)
	}
}
