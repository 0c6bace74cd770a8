package replication_test

import (
	"errors"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/transfer/replication"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// runDueJobs runs one round of the scheduler, and waits for it.
func runDueJobs(n *agenttest.Node) {
	n.T.Helper()
	jobs, err := n.Member.Replication.Jobs()
	testutil.Must(n.T, err)
	for _, job := range jobs {
		n.Member.Replication.StartIfDue(n.T.Context(), job)
	}
	n.Member.Replication.Wg().Wait()
	n.Sync()
}

const removed300 = "local: 300-0\n\ttarget n1\n\tremove_job full\n"

func TestTargetRemovesTheReplicasOfADestroyedGuest(t *testing.T) {
	n, _, k := agenttest.NewFailoverNode(t)
	n.Delete(model.GuestConfigKey("n2", 300))
	n.Put(state.ReplicationCfgKey, removed300)
	runDueJobs(n)
	if left := n.Get(state.ReplicationCfgKey); strings.Contains(left, "300-0") || len(k.Volumes) != 0 {
		t.Errorf("the job (%q) or its replicas still exist: %v", left, k.Volumes)
	}
}

func TestAJobIsRemovedWhileItsGuestIsOnItsTarget(t *testing.T) {
	n, _, k := agenttest.NewFailoverNode(t)
	n.Put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	k.Broken = errors.New("the pool hangs")
	if err := n.Failover(api.FailoverRequest{}); err == nil {
		t.Fatal("the replicas were adopted")
	}
	k.Volumes[agenttest.DiskOf300] = storage.Lineage{Replica: true, Marks: k.Volumes[agenttest.DiskOf300].Marks}
	n.Put(state.ReplicationCfgKey, removed300)
	runDueJobs(n)
	if state := n.Member.Replication.State("300-0"); len(k.Volumes) != 1 ||
		!strings.Contains(state.Error, "start the guest first") {
		t.Fatalf("want the replicas kept as the guest's only data, got %v: %+v", k.Volumes, state)
	}
	k.Broken = nil
	testutil.Must(t, n.Member.Failovers.PromoteReplicas(t.Context(), 300, t.Logf))
	n.Delete(model.ReplicationPrefix + "300-0") // which makes it due at once
	runDueJobs(n)
	if left := n.Get(state.ReplicationCfgKey); strings.Contains(left, "300-0") || len(k.Volumes) != 1 {
		t.Errorf("the job still exists (%q), or the guest's disk is missing: %v", left, k.Volumes)
	}
}

func TestRemovalDoesNotWaitForTheBackoff(t *testing.T) {
	n, _, _ := agenttest.NewFailoverNode(t)
	n.Delete(model.GuestConfigKey("n2", 300))
	n.Put(model.ReplicationPrefix+"300-0",
		string(state.MustJSON(model.ReplicationState{
			Try: time.Now().Unix(), Sync: 1, Failures: 9, Error: "the pool hangs",
		})))
	testutil.Must(t, n.Member.Replication.RemoveReplication(t.Context(), "300-0", false, false))
	n.Sync()
	if s := n.Member.Replication.State("300-0"); s.Failures != 0 || s.Sync != 1 {
		t.Errorf("the record lacks the replicas, or still has a backoff: %+v", s)
	}
	runDueJobs(n)
	if left := n.Get(state.ReplicationCfgKey); strings.Contains(left, "300-0") {
		t.Errorf("the job still exists: %q", left)
	}
}

func TestJobWithNothingToReplicateIsIdleAndNamesTheRemedy(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(state.StorageCfgKey,
		"dir: nas\n\tpath /nas\n\tshared 1\n\tcontent images\nzfspool: tank\n\tpool tank\n\tcontent images\n")
	n.Put(state.ReplicationCfgKey, "local: 100-0\n\ttarget n2\n")
	for volume, want := range map[string]string{
		"nas:100/vm-100-disk-0.raw": "guest 100 has no local disks to replicate; " +
			"remove the job with `sauh replication remove 100-0`",
		"tank:vm-100-disk-0": "",
	} {
		n.Put(model.GuestConfigKey("n1", 100), "memory: 32\nvirtio0: "+volume+"\n")
		all, _, err := n.Member.Replication.Replications(t.Context())
		if testutil.Must(t, err); len(all) != 1 || all[0].IdleReason != want || all[0].Obsolete != (want != "") {
			t.Errorf("with %s: %+v", volume, all)
		}
		if want != "" {
			n.Put(model.NodePrefix+"n3", `{"name":"n3"}`)
			err := n.Member.Replication.AddReplication(t.Context(), "100-1", map[string]string{"target": "n3"})
			testutil.WantErrorWith(t, err, model.ErrInvalid, "add --move-to STORAGE")
		}
	}
}

// On the new node, the guest's disks can have the names that other disks had on the old one. A failover to these
// replicas would swap them.
func TestFailedCycleOnANewNodeInvalidatesOldReplicas(t *testing.T) {
	old := model.ReplicationState{
		Source: "n2", Target: "n3", Try: 1, Sync: 1, Volumes: []string{agenttest.DiskOf300}, Failures: 7,
	}
	now := time.Unix(1000, 0)
	want := model.ReplicationState{Source: "n1", Target: "n3", Try: 1000, Failures: 1, Error: "the pool hangs"}
	if diff := cmp.Diff(want, replication.StateAfterFailure(old, "n1", now, errors.New("the pool hangs"))); diff != "" {
		t.Error(diff)
	}
	if got := replication.StateAfterFailure(old, "n2", now, errors.New("the pool hangs")); got.Sync != 1 ||
		got.Failures != 8 {
		t.Errorf("the last successful sync was forgotten: %+v", got)
	}
}

// putGuestOnTarget puts guest 300 on n1, the target of its job, with a new volume instead of its replica.
func putGuestOnTarget(n *agenttest.Node, k *agenttest.ReplicaStorage) {
	n.Delete(model.GuestConfigKey("n2", 300))
	n.Put(model.GuestConfigKey("n1", 300), "virtio0: tank:vm-300-disk-1\n")
	k.Volumes["tank:vm-300-disk-1"] = storage.Lineage{}
	n.Member.Replication.Peers = n.Receiver(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte("{}"))
	})
}

func TestAJobReversesAfterAMigrationThatCopiedTheDisksInFull(t *testing.T) {
	n, _, k := agenttest.NewFailoverNode(t)
	putGuestOnTarget(n, k)
	runDueJobs(n)
	if jobs := n.Get(state.ReplicationCfgKey); !strings.Contains(jobs, "target n2") {
		t.Errorf("the job did not reverse: %s", jobs)
	}
	if _, own := k.Volumes["tank:vm-300-disk-1"]; !own || len(k.Volumes) != 1 {
		t.Errorf("want the guest's disk without the unused replica, got %v", k.Volumes)
	}
}

func TestOnlyAnUnfinishedFailoverDelaysTheReversal(t *testing.T) {
	for settled, want := range map[bool]string{false: "target n1", true: "target n2"} {
		n, _, k := agenttest.NewFailoverNode(t)
		putGuestOnTarget(n, k)
		n.Put(model.FailoverKey(300, "n2"),
			string(state.MustJSON(model.Failover{To: "n3", Job: "300-1", Settled: settled})))
		runDueJobs(n)
		if jobs := n.Get(state.ReplicationCfgKey); !strings.Contains(jobs, want) {
			t.Errorf("settled %v: %s", settled, jobs)
		}
	}
}

// A failover's record lasts as long as the disks that it kept, and so can be older than a migration.
func TestAFinishedFailoverToThisNodeDoesNotDelayTheReversalAfterAMigration(t *testing.T) {
	for migrated, want := range map[bool]string{false: "target n1", true: "target n2"} {
		n, _, k := agenttest.NewFailoverNode(t)
		r := n.Member.Replication
		s := r.State("300-0")
		s.Migrating = migrated
		n.Put(model.ReplicationPrefix+"300-0", string(state.MustJSON(s)))
		putGuestOnTarget(n, k)
		r.Peers = n.Receiver(func(w http.ResponseWriter, _ *http.Request) {
			lineages := map[string]storage.Lineage{"tank:vm-300-disk-1": {Replica: true}}
			_, _ = w.Write(state.MustJSON(peer.Response[map[string]storage.Lineage]{Data: lineages}))
		})
		finished := model.Failover{To: "n1", Job: "300-0", Settled: true}
		n.Put(model.FailoverKey(300, "n2"), string(state.MustJSON(finished)))
		runDueJobs(n)
		if jobs := n.Get(state.ReplicationCfgKey); !strings.Contains(jobs, want) {
			t.Errorf("migrated %v: %s", migrated, jobs)
		}
	}
}

func TestAJobThatWasReversedDuringAMigrationBackReversesAgain(t *testing.T) {
	n, _, k := agenttest.NewFailoverNode(t)
	n.Put(state.ReplicationCfgKey, "local: 300-0\n\ttarget n2\n")
	testutil.Must(t, replication.ReverseJob(t.Context(), n.Member.Replication.Store, "300-0", "n2", "n1"))
	putGuestOnTarget(n, k)
	runDueJobs(n)
	if jobs := n.Get(state.ReplicationCfgKey); !strings.Contains(jobs, "target n2") {
		t.Errorf("the guest is on the target of its job: %s", jobs)
	}
}

func TestReplicasStayIfTheGuestArrivedWithoutItsDisks(t *testing.T) {
	n, _, k := agenttest.NewFailoverNode(t)
	putGuestOnTarget(n, k)
	delete(k.Volumes, "tank:vm-300-disk-1")
	runDueJobs(n)
	if _, kept := k.Volumes[agenttest.DiskOf300]; !kept {
		t.Error("the only copy of the guest's data was deleted")
	}
}

func TestJobThatCannotReverseInvalidatesItsReplicas(t *testing.T) {
	n, _, k := agenttest.NewFailoverNode(t)
	n.Put(state.StorageCfgKey, "zfspool: tank\n\tpool tank\n\tcontent images\n\tnodes n1\n")
	putGuestOnTarget(n, k)
	runDueJobs(n)
	if s := n.Member.Replication.State("300-0"); s.Sync != 0 || s.Source != "n2" {
		t.Errorf("back on n2, the guest could fail over to the deleted replicas: %+v", s)
	}
	if jobs := n.Get(state.ReplicationCfgKey); !strings.Contains(jobs, "target n1") {
		t.Errorf("the job reversed to a node without the storage: %s", jobs)
	}
}

func TestARequestedSyncWaitsForTheRunningOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := agenttest.NewNode(t)
		n.Put(state.StorageCfgKey, "zfspool: tank\n\tpool tank\n\tcontent images\n")
		n.Put(model.GuestConfigKey("n1", 100), "virtio0: tank:vm-100-disk-0\n")
		n.Put(state.ReplicationCfgKey, "local: 100-0\n\ttarget n2\n")
		r := n.Member.Replication
		finish := testutil.Value(r.AwaitClaim(t.Context(), testutil.Value(r.Jobs())(t)[0]))(t)
		upid := testutil.Value(r.RunReplication(t.Context(), "100-0"))(t)
		time.Sleep(time.Minute)
		n.Put(state.ReplicationCfgKey, "local: 100-0\n\ttarget n2\n\tdisable 1\n") // shows when the task continues
		finish()
		testutil.WantError(t, n.Agent.Tasks.Wait(t.Context(), upid), model.ErrBusy,
			"cannot run replication job 100-0: it is disabled")
	})
}
