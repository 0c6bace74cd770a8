package clustertest_test

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest/clustertest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// These tests cover the store transactions that the randomly generated guest histories of the other tests do not reach.

// withVM calls test with VM 100, which runs on the first of five nodes. A replica is on n2, and is current.
func withVM(t *testing.T, l layout, test func(*testing.T, *clustertest.Cluster, *guest)) {
	clustertest.Run(t, slices.Repeat([]clustertest.Machine{{MemoryMiB: 8192}}, 5), func(c *clustertest.Cluster) {
		g := &guest{c: c, id: 100, kind: model.VM, layout: l}
		g.create(c.Nodes[0], 128, storage.Raw)
		testutil.Must(c.T, g.start())
		if g.replicated() {
			testutil.Must(c.T, g.replicate("n2"))
			c.Wait(2 * time.Second)
		}
		test(c.T, c, g)
		if wrong := c.Violations(g.id); len(wrong) > 0 || c.T.Failed() {
			c.T.Errorf("violations: %v\n%s", wrong, g.describe())
		}
	})
}

func jobState(c *clustertest.Cluster, job string) (s model.ReplicationState) {
	testutil.Must(c.T, json.Unmarshal([]byte(c.Get(model.ReplicationPrefix+job)), &s))
	return s
}

func TestAGuestIsRecoveredWhenBothEndsOfItsMigrationFail(t *testing.T) {
	withVM(t, onShared, func(t *testing.T, c *clustertest.Cluster, g *guest) {
		testutil.Must(t, g.enableHA())
		_, err := g.node().API().Guests.Migrate(g.ctx(), g.id, api.MigrateRequest{Target: "n2", Online: true})
		testutil.Must(t, err)
		c.Wait(10 * time.Millisecond) // the first round of copying takes longer
		if c.Get(model.IntentPrefix+"100") == "" {
			t.Fatal("no migration is in progress")
		}
		c.Node("n1").PowerOff()
		c.Node("n2").PowerOff()
		if !c.Await(recoveryLimit, func() bool { return g.runsOn() != "" }) {
			t.Error("the guest stays down")
		}
		if intent := c.Get(model.IntentPrefix + "100"); intent != "" {
			t.Errorf("the migration's record remains: %s", intent)
		}
	})
}

func TestHAMigratesAGuestOnRequestAndDeletesTheRequest(t *testing.T) {
	withVM(t, onShared, func(t *testing.T, c *clustertest.Cluster, g *guest) {
		testutil.Must(t, g.enableHA())
		for _, move := range [][2]string{{"migrate", "n2"}, {"relocate", "n3"}} {
			_, err := c.Node("n4").API().Services.Move(g.ctx(), g.sid(), move[0], move[1])
			testutil.Must(t, err)
			c.Wait(10 * time.Second)
			if request := c.Get(model.HACommandPrefix + g.sid()); g.runsOn() != move[1] || request != "" {
				t.Errorf("after %v, the guest runs on %q, and the request is %q", move, g.runsOn(), request)
			}
		}
		if got, want := c.Starts(g.id), []string{"n1", "n3"}; !slices.Equal(got, want) {
			t.Errorf("started on %v, want %v", got, want)
		}
	})
}

func TestFailoverToNodeWithDisksMovesProtectionRecord(t *testing.T) {
	withVM(t, onLocal, func(t *testing.T, c *clustertest.Cluster, g *guest) {
		testutil.Must(t, g.stop())
		protected := model.ProtectedPrefix + "100"
		// the guest is not an HA resource, so the HA workers would delete its protection record (which node may run it)
		for _, n := range c.Nodes {
			n.OnTxn(func(txn store.Txn) error {
				if slices.ContainsFunc(txn.Then, func(op store.Op) bool { return op.Key == protected && op.Delete }) {
					return errors.New("not in this test")
				}
				return nil
			})
		}
		file, err := state.Read(g.ctx(), c.Store, model.GuestConfigKey("n1", g.id))
		testutil.Must(t, err)
		misplaced := model.GuestConfigKey("n2", g.id)
		_, err = c.Store.Txn(g.ctx(), store.Txn{
			If:   []store.Cond{{Key: file.Key, Revision: file.ModRevision}, {Key: misplaced}},
			Then: []store.Op{store.Delete(file.Key), store.Put(misplaced, file.Value)},
		})
		testutil.Must(t, err)
		c.Put(protected, `{"node":"n2"}`)

		testutil.Must(t, g.failover(c.Node("n1"), api.FailoverRequest{Start: true}))
		if got := c.Get(protected); g.runsOn() != "n1" || !strings.Contains(got, `"n1"`) {
			t.Errorf("the guest runs on %q with the protection %s, want n1 for both", g.runsOn(), got)
		}
	})
}

func TestAMigrationInvalidatesTheDirectoryReplicasThatItWrites(t *testing.T) {
	withVM(t, scheduled, func(t *testing.T, c *clustertest.Cluster, g *guest) {
		c.StallReplication(g.id)
		scheduler := g.node().Member().Replication
		jobs, err := scheduler.Jobs()
		testutil.Must(t, err)
		if jobState(c, "100-0").Sync == 0 {
			t.Fatal("the job has not synced")
		}
		testutil.Must(t, scheduler.BeginMigration(g.ctx(), jobs[0]))
		if s := jobState(c, "100-0"); !s.Migrating || s.Sync != 0 {
			t.Errorf("during the migration, got %+v, want it marked and without a sync", s)
		}
		scheduler.EndMigration(g.ctx(), g.id, "n2") // the guest has stayed
		if s := jobState(c, "100-0"); s.Migrating || s.Sync != 0 {
			t.Errorf("after the failed migration, got %+v, want it unmarked and without a sync", s)
		}
	})
}

func TestStateOfFormerSyncJobIsDeletedWithTheNextCommit(t *testing.T) {
	withVM(t, synchronous, func(t *testing.T, c *clustertest.Cluster, g *guest) {
		c.StallReplication(g.id)
		former := jobState(c, "100-0")
		former.Target = "n3"
		c.Put(model.ReplicationPrefix+"100-7", string(state.MustJSON(former)))
		testutil.Must(t, g.node().Member().Synchronous.Suspend(g.ctx(), g.id))
		if got := c.Get(model.ReplicationPrefix + "100-7"); got != "" {
			t.Errorf("the former job still claims a replica: %s", got)
		}
		if got := jobState(c, "100-0").Synchronous.Status; got != model.SyncStale {
			t.Errorf("the job is %q, want it stale", got)
		}
	})
}
