package syncrep_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

func TestMain(m *testing.M) { agenttest.Main(m) }

const recordKey = model.ReplicationPrefix + "300-0"

// node is n1. It has a volume of the stopped guest 300, whose job is in sync.
type node struct {
	*agenttest.Node
	volume string
}

func newNode(t *testing.T, owner, target string) node {
	testutil.NeedQEMU(t)
	base, _, _ := agenttest.NewFailoverNode(t)
	base.Delete(model.GuestConfigKey("n2", 300))
	base.Put(state.StorageCfgKey, "dir: local\n\tpath "+t.TempDir()+"\n\tcontent images\n")
	n := node{base, base.Allocate("local", 300)}
	n.Put(model.GuestConfigKey(owner, 300), "memory: 256\nvirtio0: "+n.volume+"\n")
	n.Put(state.ReplicationCfgKey, "local: 300-0\n\ttarget "+target+"\n\tmode sync\n")
	r := replica.Syncing(replica.Stale(replica.Record{}, owner, target, 1), map[string]string{n.volume: "id"})
	n.put(replica.InSync(r, []string{n.volume}, []string{"virtio0"}, time.Now().Unix()))
	if target == "n1" {
		dir := n.Agent.Opts.Paths.SyncReplicas()
		testutil.Must(t, os.MkdirAll(dir, 0o700))
		marker := `{"volumes":{"` + n.volume + `":"id"},"snapshots":{}}`
		testutil.Must(t, os.WriteFile(filepath.Join(dir, "300.json"), []byte(marker), 0o600))
	}
	return n
}

func (n node) put(r replica.Record) { n.Put(recordKey, string(state.MustJSON(r))) }

func (n node) record() (r replica.Record) {
	testutil.Must(n.T, json.Unmarshal([]byte(n.Get(recordKey)), &r))
	return r
}

func (n node) fallBehind() {
	r := n.record()
	n.put(replica.Stale(r, r.Source, r.Target, time.Now().Unix()))
}

func TestOldDisksBecomeReplicaOnlyAfterLosslessFailover(t *testing.T) {
	for _, stale := range []bool{false, true} {
		n := newNode(t, "n2", "n1")
		if stale {
			n.fallBehind()
			testutil.WantErrorWith(t, n.Failover(api.FailoverRequest{NodeIsOff: true}), model.ErrInvalid,
				"--accept-loss")
		}
		testutil.Must(t, n.Failover(api.FailoverRequest{NodeIsOff: true, AcceptLoss: stale}))
		if r := n.record(); r.Source != "n1" || r.Target != "n2" || r.Synchronous.Former == stale ||
			r.Synchronous.Status != model.SyncStale || !strings.Contains(n.Get(state.ReplicationCfgKey), "target n2") {
			t.Errorf("stale %v: the record is %+v, and the job\n%s", stale, r, n.Get(state.ReplicationCfgKey))
		}
		if n.Member.Synchronous.IsReplica(300, n.volume) {
			t.Errorf("stale %v: the guest's disk is still a replica", stale)
		}
	}
}

func TestRestoredConfigurationCannotStartAGuestOnAStaleReplica(t *testing.T) {
	n := newNode(t, "n2", "n1")
	n.fallBehind()
	file := n.Get(model.GuestConfigKey("n2", 300))
	n.Delete(model.GuestConfigKey("n2", 300))
	n.Put(model.GuestConfigKey("n1", 300), file)
	conf := testutil.Value(pveconf.ParseGuest([]byte(file)))(t)
	mustRefuse := func() {
		_, err := n.Member.Synchronous.BeforeStart(t.Context(), 300, conf, true, false)
		testutil.WantErrorWith(t, err, model.ErrConflict, "is a replica and may be out of date")
	}
	mustRefuse()
	n.Put(state.ReplicationCfgKey, "")
	n.Delete(recordKey)
	mustRefuse()
}

func TestAnOperationThatMayWriteADiskMarksTheReplicaStaleFirst(t *testing.T) {
	for what, stale := range map[string]bool{
		"rollback": true, "restore": true, guest.LockResize: true, guest.LockMigration + "n3": true,
		"a future one":   true,
		guest.LockBackup: false, guest.LockConfig: false, guest.LockMigration + "n2": false,
	} {
		n := newNode(t, "n1", "n2")
		if stale {
			n.Store.SetQuorate(false)
			if _, err := n.Member.Tasks.Locks.TryLock(300, what); err == nil {
				t.Errorf("%s runs without quorum", what)
			}
			n.Store.SetQuorate(true)
		}
		testutil.Value(n.Member.Tasks.Locks.TryLock(300, what))(t)()
		if replica.Current(n.record(), "n1") == stale {
			t.Errorf("after %s, the record is %+v", what, n.record())
		}
	}
}

func TestAReplicaThatFallsBehindCancelsTheMigrationToIt(t *testing.T) {
	for target, cancelled := range map[string]bool{"n2": true, "n3": false} {
		n := newNode(t, "n1", "n2")
		n.Put(model.IntentPrefix+"300", string(state.MustJSON(model.Intent{VMID: 300, Source: "n1", Target: target})))
		testutil.Must(t, n.Member.Synchronous.Suspend(t.Context(), 300))
		if _, exists := n.Member.Cache.Snapshot().Get(model.IntentPrefix + "300"); exists == cancelled {
			t.Errorf("the intent for %s exists: %v", target, exists)
		}
	}
}

func TestForcedJobRemovalCancelsMigration(t *testing.T) {
	n := newNode(t, "n1", "n2")
	n.Put(model.IntentPrefix+"300", string(state.MustJSON(model.Intent{VMID: 300, Source: "n1", Target: "n2"})))
	testutil.Must(t, n.Member.Replication.RemoveReplication(t.Context(), "300-0", false, true))
	n.Sync()
	testutil.Must(t, n.Member.Synchronous.Remove(t.Context(), 300))
	if _, exists := n.Member.Cache.Snapshot().Get(model.IntentPrefix + "300"); exists {
		t.Error("the migration can still commit")
	}
}

func TestOtherGuestsCanAttachDiskOrReplicaOnlyReadOnly(t *testing.T) {
	for owner, target := range map[string]string{"n1": "n2", "n2": "n1"} {
		n := newNode(t, owner, target)
		start := func(options string) error {
			conf := testutil.Value(pveconf.ParseGuest([]byte("scsi1: " + n.volume + options + "\n")))(t)
			_, err := n.Member.Synchronous.BeforeStart(t.Context(), 301, conf, false, false)
			return err
		}
		testutil.WantErrorWith(t, start(""), model.ErrBusy, "ro=1")
		testutil.Must(t, start(",ro=1"))
		n.fallBehind() // and may be synced at any moment, also while its guest is stopped
		testutil.WantErrorWith(t, start(""), model.ErrBusy, "ro=1")
	}
}

func TestADiskThatAnotherGuestWritesIsNotSynced(t *testing.T) {
	n := newNode(t, "n1", "n2")
	n.fallBehind()
	spec := agenttest.RunningSpec(qemu.Disk{ID: "scsi1", Volume: n.volume})
	n.AddRunningVM(spec)
	n.Member.Synchronous.IdleDelay = 0
	testutil.Eventually(t, "the job fails", func() bool {
		testutil.Must(t, n.Member.Synchronous.Reconcile(t.Context(), 300))
		return n.record().Error != ""
	})
	if got := n.record().Error; !strings.Contains(got, "guest "+spec.VMID.String()+" can write to "+n.volume) {
		t.Errorf("the job's error is %q", got)
	}
}

func TestReplicaNodeListsItsMissingSnapshots(t *testing.T) {
	n := newNode(t, "n2", "n1")
	text := "[own]\nsnaptime: 1\nvirtio0: " + n.volume +
		"\n\n[shared]\nsnaptime: 2\nvirtio0: nas:300/vm-300-disk-0.raw\n"
	conf := testutil.Value(pveconf.ParseGuest([]byte(text)))(t)
	if got := n.Member.Synchronous.MissingSnapshots(300, conf); len(got) != 1 || got[0] != "own" {
		t.Errorf("got %q", got)
	}
}

func TestReplicaIsOutOfSyncAfterDiskChangesSlot(t *testing.T) {
	n := newNode(t, "n1", "n2")
	before := n.Member.Synchronous.InSync(300)
	n.Put(model.GuestConfigKey("n1", 300), "memory: 256\nscsi0: "+n.volume+"\n")
	if after := n.Member.Synchronous.InSync(300); !before || after {
		t.Errorf("in sync before the change: %v, after it: %v", before, after)
	}
}

func TestOnlyAStaleReplicaCanBeDeletedAndItsNameIsFreeAfterwards(t *testing.T) {
	n := newNode(t, "n2", "n1")
	testutil.WantErrorWith(t, n.Run(n.Member.Storages.DeleteVolume(t.Context(), n.volume)), model.ErrBusy,
		"is a replica")
	n.fallBehind()
	testutil.Must(t, n.Run(n.Member.Storages.DeleteVolume(t.Context(), n.volume)))
	if n.Member.Synchronous.IsReplica(300, n.volume) {
		t.Error("a new volume of that name would count as a replica")
	}
}

func TestAnUnsuitableGuestIsRefusedWithTheReason(t *testing.T) {
	n := newNode(t, "n1", "n2")
	n.Put(state.ReplicationCfgKey, "")
	add := func() error {
		return n.Member.Replication.AddReplication(t.Context(), "300-0", map[string]string{
			"target": "n2", "mode": "sync",
		})
	}
	for line, reason := range map[string]string{
		"scsi1: local:300/vm-300-disk-1.raw,cache=unsafe":                "ignores flushes",
		"scsi1: local:300/vm-300-disk-1.raw,ro=1":                        "read-only",
		"scsi1: local:200/base-200-disk-0.qcow2/300/vm-300-disk-1.qcow2": "linked clone",
	} {
		n.Put(model.GuestConfigKey("n1", 300), "virtio0: "+n.volume+"\n"+line+"\n")
		testutil.WantErrorWith(t, add(), model.ErrInvalid, reason)
	}
	n.Put(model.GuestConfigKey("n1", 300), "virtio0: "+n.volume+"\n")
	testutil.Must(t, add())
}
