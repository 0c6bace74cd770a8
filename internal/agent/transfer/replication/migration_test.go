package replication_test

import (
	"context"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestAJobReversesOnlyWhenTheOldDiskIsAReplica(t *testing.T) {
	n, _, k := agenttest.NewFailoverNode(t)
	putGuestOnTarget(n, k)
	var requests atomic.Int32
	n.Member.Replication.Peers = n.Receiver(func(w http.ResponseWriter, _ *http.Request) {
		lineages := map[string]storage.Lineage{"tank:vm-300-disk-1": {Replica: requests.Add(1) > 2}}
		_, _ = w.Write(state.MustJSON(peer.Response[map[string]storage.Lineage]{Data: lineages}))
	})
	runDueJobs(n)
	if jobs := n.Get(state.ReplicationCfgKey); !strings.Contains(jobs, "target n2") || requests.Load() != 3 {
		t.Errorf("after %d requests: %s", requests.Load(), jobs)
	}
	if s := n.Member.Replication.State("300-0"); s.Sync != 0 {
		t.Errorf("a replica without a common snapshot counts: %+v", s)
	}
}

func TestAMigrationWaitsForALongSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := agenttest.NewNode(t)
		n.Put(model.GuestConfigKey("n1", 100), "virtio0: tank:vm-100-disk-0\n")
		n.Put(state.ReplicationCfgKey, "local: 100-0\n\ttarget n2\n")
		r := n.Member.Replication
		job := testutil.Value(r.Jobs())(t)[0]
		time.AfterFunc(5*time.Minute, testutil.Value(r.AwaitClaim(t.Context(), job))(t))
		testutil.Value(r.AwaitClaim(t.Context(), job))(t)()
	})
}

func TestAMigrationDoesNotWaitForTheSyncsOfOtherGuests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := agenttest.NewNode(t).Member.Replication
		job := pveconf.Replication{Guest: 100}
		for ; job.Guest < 103; job.Guest++ {
			t.Cleanup(testutil.Value(r.Claim(job))(t))
		}
		_, err := r.Claim(job)
		testutil.WantErrorWith(t, err, model.ErrBusy, "already replicating 3 guests")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		testutil.Value(r.AwaitClaim(ctx, job))(t)()
	})
}

// The volume may be the guest's disk from before a failover, with writes that were never replicated.
func TestSyncDoesNotTouchANonReplicaVolume(t *testing.T) {
	n, _, k := agenttest.NewFailoverNode(t)
	const volume = "tank:vm-300-disk-1"
	k.Volumes[volume] = storage.Lineage{}
	keeper := n.Member.Replicas.Keeper
	err := keeper.Receive(t.Context(), volume, snapsync.Transfer{Whole: true}, strings.NewReader("other data"))
	testutil.WantErrorWith(t, err, model.ErrConflict, "the job retries by itself")
	testutil.WantErrorWith(t, err, model.ErrConflict, "may have data that the guest lacks")
	testutil.Must(t, keeper.Prune(t.Context(), 300, snapsync.Retention{Job: "300-0"}))
	if l, kept := k.Volumes[volume]; !kept || l.Replica || len(l.Marks) > 0 {
		t.Errorf("the volume was changed: %+v", k.Volumes)
	}
}
