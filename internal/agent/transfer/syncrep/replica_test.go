package syncrep_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

// replicaNode is a node that has the replica of a guest of n2.
type replicaNode struct {
	node
	format storage.Format
	path   string
	driver storage.Snapshotter
}

// withEachFormat runs a test with a raw replica, whose snapshots are files, and with a qcow2 one.
func withEachFormat(t *testing.T, test func(*testing.T, replicaNode)) {
	testutil.NeedQEMU(t)
	for _, program := range []string{qemu.StorageDaemon, "qemu-io"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip("needs " + program)
		}
	}
	for _, format := range []storage.Format{storage.Raw, storage.QCOW2} {
		t.Run(string(format), func(t *testing.T) {
			n := replicaNode{node: newNode(t, "n2", "n1"), format: format}
			drv := testutil.Value(n.Member.Storages.Driver("local"))(t)
			wanted := storage.Allocation{VMID: 300, Format: format, Size: 1 << 20}
			n.volume = testutil.Value(drv.Allocate(t.Context(), wanted))(t).ID
			n.path = testutil.Value(drv.Attach(t.Context(), n.volume))(t).Path
			n.driver = drv.(storage.Snapshotter)
			n.Put(model.GuestConfigKey("n2", 300), "memory: 256\nvirtio0: "+n.volume+"\n")
			r := n.record()
			r.Volumes, r.Synchronous.Replicas = []string{n.volume}, map[string]string{n.volume: "id"}
			n.put(r)
			marker := `{"volumes":{"` + n.volume + `":"id"},"snapshots":{}}`
			testutil.Must(t,
				os.WriteFile(filepath.Join(n.Agent.Opts.Paths.SyncReplicas(), "300.json"), []byte(marker), 0o600))
			testutil.Must(t, os.MkdirAll(n.Agent.Opts.Paths.Run, 0o700))
			t.Cleanup(func() { n.Member.Synchronous.ForgetServer(context.Background(), 300) })
			test(t, n)
		})
	}
}

func (n replicaNode) open(rejoin, unflushed bool) error {
	return n.Member.Synchronous.Open(n.T.Context(), n.volume, n.format, rejoin, unflushed)
}

// io runs a command of qemu-io on the replica, which must not be exported.
func (n replicaNode) io(command string) {
	n.T.Helper()
	if out, err := exec.Command("qemu-io", "-f", string(n.format), "-c", command, n.path).CombinedOutput(); err != nil {
		n.T.Errorf("%s: %v: %s", command, err, out)
	}
}

// beginResync fills the replica with a byte in a resync that is then interrupted.
func (n replicaNode) beginResync(pattern string) {
	n.T.Helper()
	n.fallBehind()
	testutil.Must(n.T, n.open(false, false))
	n.put(replica.Syncing(n.record(), n.record().Synchronous.Replicas))
	testutil.Must(n.T, n.Member.Synchronous.ForgetServer(n.T.Context(), 300))
	n.io("write -P " + pattern + " 0 1M")
	testutil.Must(n.T, n.Member.Synchronous.Reconcile(n.T.Context(), 300))
}

func (n replicaNode) catchUp() {
	r := n.record()
	n.put(replica.InSync(r, r.Volumes, r.Keys, r.Synchronous.Since))
}

func (n replicaNode) mustHaveSnapshots(want ...string) {
	n.T.Helper()
	if have := testutil.Value(n.driver.Snapshots(n.T.Context(), n.volume))(n.T); !slices.Equal(have, want) {
		n.T.Errorf("the volume has the snapshots %q, want %q", have, want)
	}
}

func TestAFailoverUndoesInterruptedResyncsAndKeepsOtherSnapshots(t *testing.T) {
	withEachFormat(t, func(t *testing.T, n replicaNode) {
		testutil.Must(t, n.driver.Snapshot(t.Context(), n.volume, "own"))
		n.beginResync("1")
		n.catchUp() // and falls behind again before this node has noticed
		n.beginResync("2")
		n.beginResync("3")
		if !n.Member.Synchronous.HasFallback(300) {
			t.Error("there is no fallback")
		}
		testutil.Must(t, n.Failover(api.FailoverRequest{NodeIsOff: true, AcceptLoss: true}))
		n.io("read -P 1 0 1M")
		n.mustHaveSnapshots("own")
	})
}

func TestAFailoverAfterAResyncKeepsItsWrites(t *testing.T) {
	withEachFormat(t, func(t *testing.T, n replicaNode) {
		n.beginResync("1")
		n.catchUp()
		n.fallBehind()
		testutil.Must(t, n.Failover(api.FailoverRequest{NodeIsOff: true, AcceptLoss: true}))
		n.io("read -P 1 0 1M")
		n.mustHaveSnapshots()
	})
}

func TestPreResyncSnapshotIsDeletedOnceInSyncOrJobIsRemoved(t *testing.T) {
	withEachFormat(t, func(t *testing.T, n replicaNode) {
		for _, end := range []func(){n.catchUp, func() { n.Delete(recordKey) }} {
			n.beginResync("1")
			if have := testutil.Value(n.driver.Snapshots(t.Context(), n.volume))(t); len(have) != 1 {
				t.Errorf("the resync has the snapshots %q", have)
			}
			end()
			testutil.Must(t, n.Member.Synchronous.Reconcile(t.Context(), 300))
			n.mustHaveSnapshots()
		}
	})
}

func TestLargeImageGetsPreResyncSnapshot(t *testing.T) {
	withEachFormat(t, func(t *testing.T, n replicaNode) {
		size := int64(1 << 20) // without reflinks, only a small raw file has snapshots
		if n.format == storage.QCOW2 {
			size = 1 << 40
			testutil.Must(t, exec.Command("qemu-img", "resize", n.path, "1T").Run())
		}
		n.fallBehind()
		testutil.Must(t, n.Member.Synchronous.OpenSized(t.Context(), n.volume, n.format, size))
		if !n.Member.Synchronous.HasFallback(300) {
			t.Error("there is no fallback")
		}
	})
}

func TestResyncSkipsSnapshotOnlyAfterSlowDeletion(t *testing.T) {
	withEachFormat(t, func(t *testing.T, n replicaNode) {
		s := n.Member.Synchronous
		s.Timeout = 0                                                        // every deletion outlasts it
		for i, want := range []bool{true, n.format != storage.QCOW2, true} { // only qcow2 blocks the writes
			n.fallBehind()
			testutil.Must(t, n.open(false, false))
			if s.HasFallback(300) != want {
				t.Errorf("resync %d: has a fallback: %v, want %v", i, !want, want)
			}
			n.put(replica.Syncing(n.record(), n.record().Synchronous.Replicas))
			n.catchUp()
			testutil.Must(t, s.Reconcile(t.Context(), 300))
			n.mustHaveSnapshots()
		}
	})
}

func TestAJobThatIsRemovedDuringAResyncLeavesAConsistentReplica(t *testing.T) {
	withEachFormat(t, func(t *testing.T, n replicaNode) {
		n.beginResync("1")
		n.catchUp()
		n.beginResync("2")
		n.Put(state.ReplicationCfgKey, "")
		n.Delete(recordKey)
		testutil.Must(t, n.Member.Synchronous.Reconcile(t.Context(), 300))
		n.io("read -P 1 0 1M")
		n.mustHaveSnapshots()
	})
}

func TestMirrorReconnectsAfterWritesOnlyToIntactReplica(t *testing.T) {
	withEachFormat(t, func(t *testing.T, n replicaNode) {
		s, ctx := n.Member.Synchronous, t.Context()
		mustRefuse := func() {
			t.Helper()
			for range 2 {
				testutil.WantErrorWith(t, n.open(true, true), model.ErrConflict, "may have lost writes")
			}
			testutil.Must(t, n.open(true, false))
		}
		mustRefuse() // as after a reboot
		testutil.Must(t, n.open(true, true))
		testutil.Must(t, s.CloseReplicas(ctx, 300))
		testutil.Must(t, n.open(true, true))

		testutil.Must(t, s.Server(300).Stop(ctx)) // the storage daemon has failed
		mustRefuse()

		testutil.Must(t, s.ForgetServer(ctx, 300))
		if n.format == storage.Raw {
			testutil.Must(t, n.open(true, true))
		} else {
			mustRefuse()
		}

		n.fallBehind()
		testutil.WantErrorWith(t, n.open(true, false), model.ErrConflict, "no longer in sync")
	})
}

func TestOnlyPausedStartKeepsReplicaInSync(t *testing.T) {
	for _, paused := range []bool{true, false} {
		n := newNode(t, "n1", "n2")
		n.put(replica.Clean(n.record()))
		conf := testutil.Value(pveconf.ParseGuest([]byte(n.Get(model.GuestConfigKey("n1", 300)))))(t)
		after := testutil.Value(n.Member.Synchronous.BeforeStart(t.Context(), 300, conf, paused, paused))(t)
		if r := n.record(); replica.Current(r, "n1") != paused || r.Synchronous.Clean {
			t.Errorf("paused %v: the record is %+v", paused, r)
		}
		testutil.Must(t, after(false, t.Logf))
		if r := n.record(); r.Synchronous.Clean != paused {
			t.Errorf("paused %v: after a failed start, the record is %+v", paused, r)
		}
	}
}

func TestTheTargetOfAMigrationPromotesOnlyTheReplicasThatWereInSync(t *testing.T) {
	for id, promoted := range map[string]bool{"id": true, "other": false} {
		n := newNode(t, "n2", "n1")
		r := replica.Migrated(replica.Clean(n.record()), 5)
		r.Synchronous.Replicas[n.volume] = id
		n.put(r)
		file := n.Get(model.GuestConfigKey("n2", 300))
		n.Delete(model.GuestConfigKey("n2", 300))
		n.Put(model.GuestConfigKey("n1", 300), file)
		n.Put(state.ReplicationCfgKey, strings.Replace(n.Get(state.ReplicationCfgKey), "n1", "n2", 1))
		testutil.Must(t, n.Member.Synchronous.Reconcile(t.Context(), 300))
		if n.Member.Synchronous.IsReplica(300, n.volume) == promoted || !replica.Current(n.record(), "n1") {
			t.Errorf("replica %s: promoted is not %v, or the record is %+v", id, promoted, n.record())
		}
	}
}

func TestJobReportsAnOfflineTargetOnlyWhileItIsOffline(t *testing.T) {
	n := newNode(t, "n1", "n2")
	r := replica.Stale(n.record(), "n1", "n2", 5)
	r.Failures, r.Error = 1, "node n2 is offline"
	n.put(r)
	for _, online := range []bool{false, true} {
		n.Member.Synchronous.Online = func(string) bool { return online }
		testutil.Must(t, n.Member.Synchronous.Reconcile(t.Context(), 300))
		if reason := n.record().Error; (reason == "") != online {
			t.Errorf("online %v: the job reports %q", online, reason)
		}
	}
}
