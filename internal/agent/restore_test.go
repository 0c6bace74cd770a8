package agent_test

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/admin/recovery"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestAGuestFailsOverFromAnOnlineNodeThatLacksItsDisk(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}
	ctx, nodes := t.Context(), newCluster(t, 2)
	n1, n2 := nodes[0], nodes[1]
	const conf = "virtio0: loc:104/vm-104-disk-0.raw\n"
	// The nodes share one file system here, so neither has the disk.
	n1.put(state.StorageCfgKey, "dir: loc\n\tpath "+t.TempDir()+"\n\tcontent images\n")
	n1.put(model.GuestConfigKey("n2", 104), conf)
	m1 := testutil.Value(n1.agent.Member())(t)
	// no lease is renewed, because the test runs no guard (self-fencing daemon)
	m1.Failovers.Liveness = agenttest.AllOnline{}
	testutil.Eventually(t, "both nodes see the guest", func() bool {
		return n1.get(model.GuestConfigKey("n2", 104)) == conf && n2.get(model.GuestConfigKey("n2", 104)) == conf
	})
	_, err := m1.Failovers.Failover(ctx, 104, api.FailoverRequest{})
	if err == nil || !strings.Contains(err.Error(), "neither node n2 nor node n1 has loc:104/vm-104-disk-0.raw") {
		t.Errorf("without --accept-loss: %v", err)
	}
	upid := testutil.Value(m1.Failovers.Failover(ctx, 104, api.FailoverRequest{AcceptLoss: true}))(t)
	testutil.Must(t, n1.agent.Tasks.Wait(ctx, upid))
	if n1.get(model.GuestConfigKey("n1", 104)) != conf || n1.get(model.GuestConfigKey("n2", 104)) != "" {
		t.Error("the configuration has not moved")
	}
}

func TestNodeWithOldSnapshotRecommendsWorkingRecoveryCommand(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}
	ctx, nodes := t.Context(), newCluster(t, 2)
	n1, n2 := nodes[0], nodes[1]
	old := testutil.Value(dump.Read(strings.NewReader(string(testutil.Value(n1.Backup(ctx, ""))(t).Data))))(t)
	n3 := newMachine(t, 3)
	n3.join(n1) // a join changes no configuration file
	snapshots := recovery.SnapshotsIn(n1.opts.Paths)
	testutil.Eventually(t, "the snapshot of n1 has n3", func() bool {
		d, _ := snapshots.Newest(old.UUID)
		return slices.ContainsFunc(d.KVs, func(kv store.KV) bool { return kv.Key == model.NodePrefix+"n3" })
	})
	n1.stop()
	n3.stop()
	n2.awaitMembership(false)
	testutil.Must(t, errors.Join(os.RemoveAll(string(snapshots)), snapshots.Save(old)))
	for _, n := range []*machine{n1, n3} {
		testutil.Must(t, errors.Join(os.RemoveAll(n.opts.Paths.StoreData()), os.RemoveAll(n.opts.Paths.Nodes())))
		n.start()
		n.awaitMembership(false)
	}
	for _, survivors := range [][]string{nil, {"n2", "n3"}} {
		plan := testutil.Value(n1.PlanRecovery(ctx, survivors))(t)
		if want := "node n2 is running and has a newer configuration; " +
			"run `sauh cluster recover --survivors n1,n3` there"; plan.Refusal != want {
			t.Errorf("with survivors %v the refusal is %q", survivors, plan.Refusal)
		}
	}
	if plan := testutil.Value(n2.PlanRecovery(ctx, []string{"n1", "n3"}))(t); plan.Refusal != "" {
		t.Errorf("the recommended command is refused: %s", plan.Refusal)
	}
	if _, err := n2.PlanRecovery(ctx, []string{"n9"}); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("an unknown survivor: %v", err)
	}
}

func TestNodeLeavesOldClusterAfterRestoreAndMustRejoin(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}
	ctx, nodes := t.Context(), newCluster(t, 2)
	backup, n2 := testutil.Value(nodes[0].Backup(ctx, ""))(t).Data, nodes[1]
	old := testutil.Value(n2.agent.Member())(t)
	// The cleanup of an interrupted migration holds this lock while it waits for quorum.
	defer testutil.Value(old.Tasks.Locks.TryLock(104, guest.LockInterrupted))(t)()
	nodes[0].stop()
	n2.awaitMembership(false)

	n1 := newMachine(t, 1)
	_, err := n1.Restore(ctx, api.RestoreRequest{NodeName: "n9"}, backup)
	if err == nil || !strings.Contains(err.Error(), "the backup has no node n9 (it has n1, n2)") {
		t.Errorf("a restore under an unknown name: %v", err)
	}
	testutil.Value(n1.Restore(ctx, api.RestoreRequest{Survivors: []string{"n2"}}, backup))(t)
	n1.awaitMembership(true)
	testutil.Eventually(t, "n2 leaves the old cluster", func() bool {
		_, err = n2.ClusterStatus(ctx)
		return err != nil && strings.Contains(err.Error(), "must join again")
	})
	started := time.Unix(old.Generation.Successor().Started, 0).UTC().Format(time.DateTime)
	if text := err.Error(); !strings.Contains(text, "recovered cluster test at "+started) ||
		strings.Contains(text, "cluster create") {
		t.Errorf("after a restore at %s: %s", started, text)
	}
	n2.join(n1)
	if others := testutil.Value(n1.agent.Member())(t).Generation.NodesInOtherGenerations(); len(others) > 0 {
		t.Errorf("%v count as members of another generation", others)
	}
	if err := n2.CreateCluster(ctx, api.CreateClusterRequest{Name: "two"}); err == nil ||
		!strings.Contains(err.Error(), "cluster leave") {
		t.Errorf("a create on one of two nodes: %v", err)
	}
}
