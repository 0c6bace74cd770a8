package failover_test

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/agent/ha/failover"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func failoverRecord(n *agenttest.Node, failedNode string) (f model.Failover) {
	n.T.Helper()
	if text := n.Get(model.FailoverKey(300, failedNode)); text != "" {
		testutil.Must(n.T, json.Unmarshal([]byte(text), &f))
	}
	return f
}

func TestGuestFailsOverToItsReplicas(t *testing.T) {
	n, _, k := agenttest.NewFailoverNode(t)
	// The protection record says that the guest is registered with n2's guard (its self-fencing daemon).
	n.Put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	testutil.Must(t, n.Failover(api.FailoverRequest{}))
	if got := n.Get(model.GuestConfigKey("n1", 300)); got != "ide2: none,media=cdrom\nmemory: 256\nvirtio0: "+
		agenttest.DiskOf300+",size=1G\n" || n.Get(model.GuestConfigKey("n2", 300)) != "" {
		t.Errorf("the configuration is %q", got)
	}
	// Fencing n2 has raised its epoch, the fencing counter in its liveness record.
	if got := n.Get(model.LivePrefix + "n2"); !strings.Contains(got, `"epoch":4`) || !strings.Contains(got, "fenced") {
		t.Errorf("the lost node was not fenced: %s", got)
	}
	f := failoverRecord(n, "n2")
	if f.To != "n1" || f.Job != "300-0" || f.Snapshot != "rep_300-0_1000" || f.Lost != 31.5 || f.At == 0 ||
		k.Volumes[agenttest.DiskOf300].Replica {
		t.Errorf("%+v, and the disk is %+v", f, k.Volumes[agenttest.DiskOf300])
	}
}

func TestNoFailoverWhileGuestMayStillRun(t *testing.T) {
	for name, tt := range map[string]struct {
		set  func(n *agenttest.Node, h *agenttest.LastSeen, k *agenttest.ReplicaStorage)
		r    api.FailoverRequest
		want string
	}{
		"its node's lease has not expired": {func(
			_ *agenttest.Node, h *agenttest.LastSeen, _ *agenttest.ReplicaStorage,
		) {
			h.Result.TakeoverAllowed, h.Result.Reason = false, "unresponsive for 4s of 10.52s"
		}, api.FailoverRequest{AcceptLoss: true, NodeIsOff: true}, "unresponsive for 4s of 10.52s"},
		"the guest was unguarded": {func(n *agenttest.Node, _ *agenttest.LastSeen, _ *agenttest.ReplicaStorage) {
			n.Delete(model.ProtectedPrefix + "300")
		}, api.FailoverRequest{}, "--node-is-off"},
		"the guest was unguarded and its node has been seen": {func(
			n *agenttest.Node, _ *agenttest.LastSeen, _ *agenttest.ReplicaStorage,
		) {
			n.Delete(model.ProtectedPrefix + "300")
			n.Member.Failovers.TakeoverDelay = time.Hour
		}, api.FailoverRequest{NodeIsOff: true}, "ago; power it off"},
		"its node has just renewed": {func(n *agenttest.Node, _ *agenttest.LastSeen, _ *agenttest.ReplicaStorage) {
			n.Put(model.LivePrefix+"n2", `{"boot_id":"b","epoch":3,"seq":131000000}`)
		}, api.FailoverRequest{}, "is responding again"},
		"its node returns before the failover": {func(
			n *agenttest.Node, _ *agenttest.LastSeen, _ *agenttest.ReplicaStorage,
		) {
			n.Store.OnTxn(func(txn store.Txn) error {
				if len(txn.Then) > 2 {
					n.Store.OnTxn(nil)
					agenttest.PutKey(n.T, n.Other, model.LivePrefix+"n2", `{"boot_id":"c","epoch":4}`)
				}
				return nil
			})
		}, api.FailoverRequest{}, "has returned"},
		"a migration is undecided": {func(n *agenttest.Node, _ *agenttest.LastSeen, _ *agenttest.ReplicaStorage) {
			n.Put(model.IntentPrefix+"300", `{"vmid":300,"source":"n2","target":"n3"}`)
		}, api.FailoverRequest{}, "modified concurrently"},
		"the data loss exceeds the limit": {func(
			n *agenttest.Node, _ *agenttest.LastSeen, _ *agenttest.ReplicaStorage,
		) {
			n.Put(state.ReplicationCfgKey, "local: 300-0\n\ttarget n1\n\tmax-loss 20\n")
		}, api.FailoverRequest{}, "s of writes by guest 300 would be lost, but replication job 300-0 allows only 20s"},
		"its disks were reattached since the sync": {func(
			n *agenttest.Node, _ *agenttest.LastSeen, _ *agenttest.ReplicaStorage,
		) {
			n.Put(model.GuestConfigKey("n2", 300), "virtio0: tank:vm-300-disk-1\nvirtio1: "+agenttest.DiskOf300+"\n")
			n.Put(model.ReplicationPrefix+"300-0", string(state.MustJSON(model.ReplicationState{
				Source: "n2", Target: "n1", Sync: time.Now().Unix(), BootID: "b",
				Volumes: []string{agenttest.DiskOf300, "tank:vm-300-disk-1"}, Keys: []string{"virtio0", "virtio1"},
			})))
		}, api.FailoverRequest{AcceptLoss: true}, "was created when it was attached as virtio"},
		"a disk has no replica": {func(n *agenttest.Node, _ *agenttest.LastSeen, _ *agenttest.ReplicaStorage) {
			n.Put(model.GuestConfigKey("n2", 300), "virtio0: "+agenttest.DiskOf300+"\nvirtio1: tank:vm-300-disk-1\n")
		}, api.FailoverRequest{}, "only node n2 has virtio1 of guest 300"},
		"the guest would have no disk": {func(n *agenttest.Node, _ *agenttest.LastSeen, _ *agenttest.ReplicaStorage) {
			n.Put(model.GuestConfigKey("n2", 300), "efidisk0: "+agenttest.DiskOf300+"\nvirtio1: tank:vm-300-disk-1\n")
		}, api.FailoverRequest{AcceptLoss: true}, "there is no replica of tank:vm-300-disk-1"},
		"the replica is missing": {
			func(_ *agenttest.Node, _ *agenttest.LastSeen, k *agenttest.ReplicaStorage) { clear(k.Volumes) },
			api.FailoverRequest{AcceptLoss: true},
			"no tank:vm-300-disk-0",
		},
	} {
		t.Run(name, func(t *testing.T) {
			n, h, k := agenttest.NewFailoverNode(t)
			n.Put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
			tt.set(n, h, k)
			if err := n.Failover(tt.r); err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("%v, want %q", err, tt.want)
			}
			if n.Get(model.GuestConfigKey("n2", 300)) == "" || failoverRecord(n, "n2").To != "" {
				t.Error("the guest failed over")
			}
		})
	}
}

// hangingStorage is a storage that never responds.
type hangingStorage struct{ snapsync.Storage }

func (hangingStorage) Lineage(ctx context.Context, _ string) (storage.Lineage, error) {
	<-ctx.Done()
	return storage.Lineage{}, ctx.Err()
}

func TestAFailoverFailsIfTheStorageOfTheReplicasHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, _, _ := agenttest.NewFailoverNode(t)
		n.Member.Failovers.Receiver.Storages = func() (map[string]snapsync.Storage, error) {
			return map[string]snapsync.Storage{"tank": hangingStorage{}}, nil
		}
		if err := n.Failover(api.FailoverRequest{
			AcceptLoss: true, NodeIsOff: true,
		}); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want a timeout", err)
		}
		if n.Get(model.GuestConfigKey("n2", 300)) == "" {
			t.Error("the guest failed over")
		}
	})
}

func TestOperatorConfirmsPowerOffAndAcceptsLoss(t *testing.T) {
	n, _, _ := agenttest.NewFailoverNode(t)
	n.Put(state.ReplicationCfgKey, "local: 300-0\n\ttarget n1\n\tmax-loss 0\n")
	testutil.Must(t, n.Failover(api.FailoverRequest{AcceptLoss: true, NodeIsOff: true}))
	if n.Get(model.GuestConfigKey("n1", 300)) == "" {
		t.Error("the guest did not fail over")
	}
}

func TestAcceptedLossDropsUnreplicatedDisks(t *testing.T) {
	n, _, _ := agenttest.NewFailoverNode(t)
	n.Put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	n.Put(model.GuestConfigKey("n2", 300),
		"lock: rollback\nparent: one\nscsi1: own:300/vm-300-disk-1.raw,replicate=0\nvirtio0: "+agenttest.DiskOf300+
			"\nvirtio1: tank:vm-300-disk-1\n\n"+
			"[PENDING]\nsata1: tank:vm-300-disk-2\nvirtio0: "+agenttest.DiskOf300+",iothread=1\n")
	testutil.Must(t, n.Failover(api.FailoverRequest{AcceptLoss: true}))
	if got := n.Get(model.GuestConfigKey("n1", 300)); got != "parent: one\nvirtio0: "+agenttest.DiskOf300+
		"\n\n[PENDING]\nvirtio0: "+agenttest.DiskOf300+",iothread=1\n" {
		t.Errorf("the configuration is %q", got)
	}
}

// The replica's file systems are older than the saved memory, so the guest cannot resume from it.
func TestHibernatedGuestBootsAfterFailover(t *testing.T) {
	n, _, _ := agenttest.NewFailoverNode(t)
	n.Put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	n.Put(model.GuestConfigKey("n2", 300),
		"lock: suspended\nrunningmachine: pc\nvirtio0: "+agenttest.DiskOf300+"\nvmstate: nas:300/vm-300-state.raw\n")
	testutil.Must(t, n.Failover(api.FailoverRequest{AcceptLoss: true}))
	if got := n.Get(model.GuestConfigKey("n1", 300)); got != "virtio0: "+agenttest.DiskOf300+"\n" {
		t.Errorf("the configuration is %q", got)
	}
	if left := failoverRecord(n, "n2").Left; left["lock"] != disks.LockSuspended || left["vmstate"] == "" {
		t.Errorf("the hibernation state is not recorded: %v", left)
	}
}

// If the agent dies between the reassignment and the first start, the replicas are not promoted yet.
func TestNoGuestStartsFromUnpromotedReplicas(t *testing.T) {
	n, _, k := agenttest.NewFailoverNode(t)
	n.Put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	k.Broken = errors.New("the pool hangs")
	if err := n.Failover(api.FailoverRequest{}); err == nil || n.Get(model.GuestConfigKey("n1", 300)) == "" ||
		failoverRecord(n, "n2").Snapshot != "" {
		t.Fatalf("%v, %+v", err, failoverRecord(n, "n2"))
	}
	start := func() error { return n.Member.Starter.Start(t.Context(), lifecycle.Request{ID: 300, Log: t.Logf}) }
	if err := start(); !errors.Is(err, k.Broken) {
		t.Errorf("the guest was started: %v", err)
	}
	k.Broken = nil
	_ = start() // there is no ZFS here
	if failoverRecord(n, "n2").Snapshot == "" || k.Volumes[agenttest.DiskOf300].Replica {
		t.Error("the next start did not resume from the replicas")
	}
}

// Otherwise the guest could run nowhere: its replicas are gone, and its old node has the newest data.
func TestGuestWithoutReplicasReturnsToItsNode(t *testing.T) {
	n, h, k := agenttest.NewFailoverNode(t)
	n.SetEpoch(5)
	n.Put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	n.Put(model.GuestConfigKey("n2", 300),
		strings.Replace(n.Get(model.GuestConfigKey("n2", 300)), "migrate", "rollback", 1))
	before := n.Get(model.GuestConfigKey("n2", 300))
	k.Broken = errors.New("the agent was killed")
	if err := n.Failover(api.FailoverRequest{}); err == nil {
		t.Fatal("the failover succeeded although the storage failed")
	}
	follow := func() {
		t.Helper()
		testutil.Must(t, n.Member.Failovers.Reconcile(t.Context(), 300, "n2", n.Member.Failovers.All()["300/n2"]))
		n.Sync()
	}
	h.Back = true
	follow()
	if n.Get(model.GuestConfigKey("n1", 300)) == "" {
		t.Fatal("the guest was handed back although it could resume from its replicas")
	}
	clear(k.Volumes)
	h.Back = false
	follow()
	if n.Get(model.GuestConfigKey("n1", 300)) == "" {
		t.Fatal("the guest was handed back to an offline node")
	}
	h.Back = true
	n.Put(model.LivePrefix+"n2", `{"boot_id":"c","epoch":4}`)
	follow()
	if n.Get(model.GuestConfigKey("n1", 300)) != "" || n.Get(model.FailoverKey(300, "n2")) != "" {
		t.Errorf("the guest is still on n1, or the failover is still recorded: %s", n.Get(model.FailoverKey(300, "n2")))
	}
	lines := func(text string) []string { return slices.Sorted(strings.Lines(text)) }
	if diff := cmp.Diff(lines(before), lines(n.Get(model.GuestConfigKey("n2", 300)))); diff != "" {
		t.Error("the configuration was not restored: " + diff)
	}
	if got := n.Get(model.ProtectedPrefix + "300"); !strings.Contains(got, "n2") {
		t.Errorf("the protection record is %s", got)
	}
	if got := n.Get(model.LeftBehindKey(300, "n2")); got != "" {
		t.Errorf("the guest has all its disks back, but the leftover record is %s", got)
	}
}

func TestNewGuestIsNotMistakenForFailedOverOne(t *testing.T) {
	n, _, k := agenttest.NewFailoverNode(t)
	n.Put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	k.Broken = errors.New("the agent was killed")
	if err := n.Failover(api.FailoverRequest{}); err == nil || failoverRecord(n, "n2").To == "" {
		t.Fatalf("the failover continued: %v", err)
	}
	n.Delete(state.ReplicationCfgKey)
	n.Sync()
	_, err := n.Member.Creator.Forget(t.Context(), 300)
	testutil.Must(t, err)
	if got := n.Get(model.FailoverKey(300, "n2")); got != "" {
		t.Errorf("a new guest 300 would be handed back to n2: %s", got)
	}
}

func TestInvalidatedReplicasCannotBeUsedForFailover(t *testing.T) {
	n, _, _ := agenttest.NewFailoverNode(t)
	jobs, err := n.Member.Replication.Jobs()
	testutil.Must(t, err)
	testutil.Must(t, n.Member.Replication.Invalidate(t.Context(), jobs[0]))
	n.Sync()
	if all, reason := failover.ReplicasOf(n.Member.Cache.Snapshot(), 300, "n2", []pveconf.Disk{
		{Key: "virtio0", Volume: agenttest.DiskOf300},
	}, time.Now()); len(all) != 0 || !strings.Contains(reason, "no sync has completed yet") {
		t.Errorf("%+v: %s", all, reason)
	}
	if s := n.Member.Replication.State("300-0"); s.Source != "n2" || len(s.Volumes) != 1 ||
		!snapsync.Next(jobs[0], s, "n2", time.Now()).Before(time.Now().Add(time.Second)) {
		t.Errorf("%+v: the next cycle does not recreate the replicas", s)
	}
}

func TestHASeesSufficientlyRecentReplicas(t *testing.T) {
	n, _, _ := agenttest.NewFailoverNode(t)
	n.Put(state.HAResourcesKey, "vm: 300\n\tstate started\n")
	guest := func() ha.Guest { return hacontrol.Guests(n.Member.Cache.Snapshot(), n.ClusterRecords(), "n2")[0] }
	if g := guest(); g.Replicas == nil || len(g.Replicas.Usable) != 1 || g.Replicas.Usable[0].Failover.Lost != 31.5 ||
		len(g.Replicas.Shared) != 0 {
		t.Errorf("%+v", g.Replicas)
	}
	n.Put(state.ReplicationCfgKey, "local: 300-0\n\ttarget n1\n\tmax-loss 20\n")
	if g := guest(); g.Replicas == nil || len(g.Replicas.Usable) != 0 ||
		g.Replicas.Why != "the replicas on n1 are 32s behind, and the allowed data loss is 20s" {
		t.Errorf("%+v", g.Replicas)
	}
	n.Put(state.ReplicationCfgKey, "local: 300-0\n\ttarget n1\n\tmax-loss 0\n")
	if g := guest(); g.Replicas != nil {
		t.Errorf("%+v, although no data loss was accepted", g.Replicas)
	}
}

// Here n1 is the node that failed and has returned.
func TestReturnedNodeSetsDisksAsideAndReceivesReplicas(t *testing.T) {
	n, _, k := agenttest.NewFailoverNode(t)
	n.SetEpoch(5)
	k.Volumes[agenttest.DiskOf300] = storage.Lineage{Marks: []storage.Mark{{Snapshot: "rep_300-0_1000", ID: "a"}}}
	n.Put(model.FailoverKey(300, "n1"),
		string(state.MustJSON(model.Failover{To: "n2", At: 1e9, Job: "300-0", Volumes: []string{agenttest.DiskOf300}})))
	follow := func() {
		t.Helper()
		rec := n.Member.Failovers.All()["300/n1"]
		testutil.Must(t, n.Member.Failovers.Reconcile(t.Context(), 300, "n1", rec))
	}
	follow()
	if len(k.Volumes) != 1 || k.Volumes[agenttest.DiskOf300].Replica {
		t.Fatalf("the newest existing disks were set aside: %v", k.Volumes)
	}
	if err := n.Member.Replication.Replicas.CheckPeerOwns("n2", 300); !errors.Is(err, model.ErrBusy) {
		t.Errorf("replicas are accepted before the disks are set aside: %v", err)
	}
	f := failoverRecord(n, "n1")
	f.Snapshot = "rep_300-0_1000"
	n.Put(model.FailoverKey(300, "n1"), string(state.MustJSON(f)))
	existing := n.Member.Failovers.Receiver.Storages
	tasks := func() int { all, _ := n.Agent.Tasks.ListTasks(t.Context()); return len(all) }
	before := tasks()
	n.Member.Failovers.Receiver.Storages = func() (map[string]snapsync.Storage, error) {
		return nil, errors.New("no pool")
	}
	if err := n.Member.Failovers.Reconcile(t.Context(), 300, "n1", n.Member.Failovers.All()["300/n1"]); err == nil ||
		tasks() != before {
		t.Errorf("%v; a task was started that can only fail", err)
	}
	n.Member.Failovers.Receiver.Storages = existing
	n.Put(model.GuestConfigKey("n2", 300), "memory: 256\n") // a configuration that no longer refers to the old disk
	testutil.WantError(t, n.Member.Backend.Storages.RemoveStorage(t.Context(), "tank"),
		model.ErrBusy, "storage 'tank' holds tank:vm-300-disk-0, which node n1 has not set aside since the failover "+
			"of guest 300; power that node on, or remove it with `sauh cluster remove n1`")
	follow()
	f = failoverRecord(n, "n1")
	if !f.Settled || len(f.Kept) != 1 || f.Kept[0].Volume != "tank:vm-300-lost-1000000000-disk-0" ||
		!k.Volumes[agenttest.DiskOf300].Replica {
		t.Fatalf("%+v, %v", f, k.Volumes)
	}
	testutil.Must(t, n.Member.Replication.Replicas.CheckPeerOwns("n2", 300))
	follow()
	if !failoverRecord(n, "n1").Settled {
		t.Error("the failover record was deleted while the set-aside disks still exist")
	}
	for i, vanish := range []func(){
		func() { delete(k.Volumes, f.Kept[0].Volume) }, // the user deletes the disk
		func() { testutil.Must(t, n.Member.Backend.Storages.RemoveStorage(t.Context(), "tank")) },
	} {
		n.Put(model.FailoverKey(300, "n1"), string(state.MustJSON(f)))
		vanish()
		follow()
		if got := n.Get(model.FailoverKey(300, "n1")); got != "" {
			t.Errorf("%d: deleted disks are still reported: %s", i, got)
		}
	}
}

func TestJobReversesWhenFailedNodeReturns(t *testing.T) {
	n, _, _ := agenttest.NewFailoverNode(t)
	file := n.Get(model.GuestConfigKey("n2", 300))
	n.Delete(model.GuestConfigKey("n2", 300))
	n.Put(model.GuestConfigKey("n1", 300), file)
	f := model.Failover{To: "n1", Job: "300-0", Snapshot: "rep_300-0_1000"}
	for _, settled := range []bool{false, true, true} {
		f.Settled = settled
		n.Put(model.FailoverKey(300, "n2"), string(state.MustJSON(f)))
		testutil.Must(t, n.Member.Failovers.Reconcile(t.Context(), 300, "n2", n.Member.Failovers.All()["300/n2"]))
		n.Sync()
		jobs, err := pveconf.ParseReplications([]byte(n.Get(state.ReplicationCfgKey)))
		testutil.Must(t, err)
		if want := map[bool]string{false: "n1", true: "n2"}[settled]; jobs[0].Target != want {
			t.Errorf("settled %v: the target is %s, want %s", settled, jobs[0].Target, want)
		}
	}
	got := n.Get(model.ReplicationPrefix + "300-0")
	if got != string(state.MustJSON(model.ReplicationState{Source: "n1"})) {
		t.Errorf("n1's replication state is treated as n2's: %s", got)
	}
	n.Delete(model.NodePrefix + "n2")
	testutil.Must(t, n.Member.Failovers.Reconcile(t.Context(), 300, "n2", n.Member.Failovers.All()["300/n2"]))
	if got := n.Get(model.FailoverKey(300, "n2")); got != "" {
		t.Errorf("disks of a removed node are reported: %s", got)
	}
}

// A failover's record lasts as long as the disks that were set aside, so the guest can have left and returned since.
func TestAnOldFailoverDoesNotReverseTheJobOfAGuestThatReturns(t *testing.T) {
	for name, arrived := range map[string]model.ReplicationState{
		"scheduled":    {Source: "n2", Target: "n1", Migrating: true},
		"another node": {Source: "n3", Target: "n1"},
		"synchronous":  {Source: "n2", Target: "n1", Synchronous: model.SyncState{Status: model.SyncInSync}},
	} {
		t.Run(name, func(t *testing.T) {
			n, _, _ := agenttest.NewFailoverNode(t)
			file, want := n.Get(model.GuestConfigKey("n2", 300)), string(state.MustJSON(arrived))
			n.Put(model.ReplicationPrefix+"300-0", want)
			n.Delete(model.GuestConfigKey("n2", 300))
			n.Put(model.GuestConfigKey("n1", 300), file)
			old := model.Failover{To: "n1", Job: "300-0", Snapshot: "rep_300-0_1000", Settled: true}
			n.Put(model.FailoverKey(300, "n2"), string(state.MustJSON(old)))
			testutil.Must(t, n.Member.Failovers.Reconcile(t.Context(), 300, "n2", n.Member.Failovers.All()["300/n2"]))
			if got := n.Get(model.ReplicationPrefix + "300-0"); got != want {
				t.Errorf("the job's state is %s, want %s", got, want)
			}
		})
	}
}

// HA does not start it, so nothing else would promote its replicas before they are used.
func TestManualFailoverOfStoppedHAGuestPromotesReplicas(t *testing.T) {
	n, _, k := agenttest.NewFailoverNode(t)
	n.Put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	n.Put(state.HAResourcesKey, "vm: 300\n\tstate stopped\n")
	testutil.Must(t, n.Failover(api.FailoverRequest{Start: true}))
	if f := failoverRecord(n, "n2"); f.Snapshot == "" || k.Volumes[agenttest.DiskOf300].Replica {
		t.Errorf("%+v, and the disk is %+v", f, k.Volumes[agenttest.DiskOf300])
	}
}

func TestAContainerOfALostNodeFailsOverToItsReplicas(t *testing.T) {
	n, _, k := agenttest.NewFailoverNode(t)
	conf := "hostname: web\nrootfs: " + agenttest.DiskOf300 + ",size=1G\nlxc.init.cwd: /srv\n"
	n.Delete(model.VM.ConfigKey("n2", 300))
	n.Put(model.VMIDPrefix+"300", string(model.CT.VMIDRecord("n2")))
	n.Put(model.CT.ConfigKey("n2", 300), conf)
	n.Put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	testutil.Must(t, n.Failover(api.FailoverRequest{}))
	if got := n.Get(model.CT.ConfigKey("n1", 300)); got != conf || n.Get(model.CT.ConfigKey("n2", 300)) != "" {
		t.Errorf("the configuration is %q", got)
	}
	if k.Volumes[agenttest.DiskOf300].Replica {
		t.Error("the replica was not promoted")
	}
}

func TestPromotedReplicasDoNotCountIfTheGuestReturnsBeforeItsJobReverses(t *testing.T) {
	n, _, _ := agenttest.NewFailoverNode(t)
	n.Put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	testutil.Must(t, n.Failover(api.FailoverRequest{}))
	n.Sync()
	now, localDisks := time.Now(), []pveconf.Disk{{Key: "virtio0", Volume: agenttest.DiskOf300}}
	if all, _ := failover.ReplicasOf(n.Member.Cache.Snapshot(), 300, "n2", localDisks, now); len(all) != 0 {
		t.Errorf("back on n2, the guest could fail over to replicas that are gone: %+v", all)
	}
	r := n.Member.Replication
	job, s := testutil.Value(r.Jobs())(t)[0], r.State("300-0")
	if s.Source != "n2" || snapsync.Next(job, s, "n2", now).After(now) {
		t.Errorf("want source n2 and a sync that is due: %+v", s)
	}
}

func TestAGuestOnSharedStorageIsRecoveredWithoutItsUnusedLocalVolume(t *testing.T) {
	n, _, _ := agenttest.NewFailoverNode(t)
	n.Storage("nas", "\tshared 1\n")
	n.Put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	n.Put(model.GuestConfigKey("n2", 300), "unused0: tank:vm-300-disk-0\nvirtio0: nas:300/vm-300-disk-0.raw\n")
	testutil.Must(t, n.Failover(api.FailoverRequest{}))
	if got := n.Get(model.GuestConfigKey("n1", 300)); got != "virtio0: nas:300/vm-300-disk-0.raw\n" {
		t.Errorf("the configuration is %q", got)
	}
	if got := n.Get(model.LeftBehindKey(300, "n2")); !strings.Contains(got, "tank:vm-300-disk-0") {
		t.Errorf("the leftover record is %q", got)
	}
}

func TestSecondFailoverKeepsRecordOfVolumesLeftByFirst(t *testing.T) {
	n, _, _ := agenttest.NewFailoverNode(t)
	n.Put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	n.Put(model.LeftBehindKey(300, "n2"), `{"ide2":"own:iso/old.iso,media=cdrom","unused0":"tank:vm-300-disk-5"}`)
	testutil.Must(t, n.Failover(api.FailoverRequest{}))
	want := `{"ide2":"own:iso/x.iso,media=cdrom","unused0":"tank:vm-300-disk-7","unused1":"tank:vm-300-disk-5"}`
	if got := n.Get(model.LeftBehindKey(300, "n2")); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestAGuestWithoutAJobFailsOverWithoutItsLocalDataDiskOnRequest(t *testing.T) {
	n, _, _ := agenttest.NewFailoverNode(t)
	n.Storage("nas", "\tshared 1\n")
	n.Delete(state.ReplicationCfgKey)
	n.Put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	n.Put(model.GuestConfigKey("n2", 300), "virtio0: nas:300/vm-300-disk-0.raw\nvirtio1: tank:vm-300-disk-0\n")
	testutil.WantErrorWith(t, n.Failover(api.FailoverRequest{}), model.ErrInvalid, "--accept-loss")
	testutil.Must(t, n.Failover(api.FailoverRequest{AcceptLoss: true}))
	if got := n.Get(model.LeftBehindKey(300, "n2")); got != `{"virtio1":"tank:vm-300-disk-0"}` {
		t.Errorf("the leftover record is %q", got)
	}
}
