package provision_test

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// interruptedDestroy returns a node whose destroy task of guest 100 has ended after its first transaction.
func interruptedDestroy(t *testing.T, r api.DestroyRequest) (n *agenttest.Node, storageDir string) {
	t.Helper()
	n = agenttest.NewNode(t)
	storageDir = n.Storage("nas", "")
	testutil.Must(t, n.Create(100, "virtio0", "nas:1", "scsi0", "nas:1"))
	n.Store.OnTxn(func(txn store.Txn) error {
		_, err := n.Store.Store.Txn(t.Context(), txn)
		return errors.Join(err, store.ErrNoQuorum)
	})
	if n.Run(n.Member.Backend.Guests.Destroy(t.Context(), 100, r)) == nil {
		t.Fatal("the task was not interrupted")
	}
	n.Store.OnTxn(nil)
	n.Sync()
	if lock := n.GuestConfig(100)["lock"]; lock != "destroyed" {
		t.Fatalf("the lock is %q", lock)
	}
	return n, storageDir
}

func resume(t *testing.T, n *agenttest.Node) {
	t.Helper()
	testutil.Must(t, n.Member.Provisioner.ResumeDestroy(t.Context(), 100))
	n.WaitForTasks()
}

func wantLeft(t *testing.T, n *agenttest.Node, guest bool, volumes int) {
	t.Helper()
	if file, got := n.Get(model.GuestConfigKey("n1", 100)), n.Volumes("nas"); (file != "") != guest ||
		len(got) != volumes {
		t.Errorf("the configuration is %q, the volumes are %q", file, got)
	}
	if records, _ := os.ReadDir(n.Paths.Destroys()); len(records) > 0 {
		t.Errorf("the record %s is left", records[0].Name())
	}
}

func TestAnInterruptedDestroyIsResumed(t *testing.T) {
	n, _ := interruptedDestroy(t, api.DestroyRequest{Unreferenced: true})
	testutil.Must(t, n.Member.Volumes.Delete(t.Context(), n.Volumes("nas")[0])) // the task had come so far
	n.Allocate("nas", 100)

	n.Member.Routines.Go(func() { n.Member.Provisioner.RecoverInterrupted(n.Member.Ctx) })
	testutil.Eventually(t, "the guest is gone", func() bool { return n.Get(model.GuestConfigKey("n1", 100)) == "" })
	n.WaitForTasks()
	wantLeft(t, n, false, 0)
}

func TestAResumedDestroyStillPurges(t *testing.T) {
	n, _ := interruptedDestroy(t, api.DestroyRequest{Purge: true})
	jobs := model.ConfigPrefix + "jobs.cfg"
	n.Put(jobs, "vzdump: nightly\n\tschedule 2:00\n\tvmid 100,101\n")
	resume(t, n)
	wantLeft(t, n, false, 0)
	if got := n.Get(jobs); !strings.Contains(got, "vmid 101\n") {
		t.Errorf("the backup jobs are %q", got)
	}
}

func TestACancelledDestroyIsResumed(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	testutil.Must(t, n.Create(100, "virtio0", "nas:1"))
	started := make(chan string, 1)
	n.Store.OnTxn(func(txn store.Txn) error {
		n.Store.OnTxn(nil)
		_, err := n.Store.Store.Txn(t.Context(), txn)
		return errors.Join(err, n.Agent.Tasks.CancelTask(t.Context(), <-started), context.Canceled)
	})
	upid, err := n.Member.Backend.Guests.Destroy(t.Context(), 100, api.DestroyRequest{})
	started <- upid
	if n.Run(upid, err) == nil {
		t.Fatal("the task was not cancelled")
	}
	n.Sync()
	resume(t, n)
	wantLeft(t, n, false, 0)
}

func TestAGuestThatIsBeingDestroyedCannotBeUsed(t *testing.T) {
	n, _ := interruptedDestroy(t, api.DestroyRequest{})
	testutil.WantErrorWith(t, n.Create(100), model.ErrExists, "already exists")
	n.Put(state.StorageCfgKey, strings.Replace(n.Get(state.StorageCfgKey), "\tcontent", "\tshared 1\n\tcontent", 1))
	for _, err := range []error{
		n.Member.Starter.Start(t.Context(), lifecycle.Request{ID: 100, SkipLock: true, Log: t.Logf}),
		n.Member.HAFiles.Resources.HAAdd(t.Context(), api.HAResource{SID: "vm:100"}),
		n.Member.Replication.AddReplication(t.Context(), "100-0", map[string]string{"target": "n2"}),
	} {
		testutil.WantErrorWith(t, err, model.ErrBusy, "locked (destroyed)")
	}
}

func TestAnInterruptedDestroyWaitsForItsStorages(t *testing.T) {
	n, own := interruptedDestroy(t, api.DestroyRequest{Unreferenced: true})
	other := n.Storage("other", "")
	n.Allocate("other", 100)
	for _, dir := range []string{own, other} {
		testutil.Must(t, os.Rename(dir, dir+".away"))
		if n.Member.Provisioner.ResumeDestroy(t.Context(), 100) == nil {
			t.Fatal("the task was resumed without its storage")
		}
		testutil.Must(t, os.Rename(dir+".away", dir))
	}
	resume(t, n)
	if left := n.Volumes("other"); len(left) > 0 {
		t.Errorf("%q is left", left)
	}
	wantLeft(t, n, false, 0)
}

func TestAnInterruptedDestroyCanBeRepeatedWithoutItsRecord(t *testing.T) {
	n, _ := interruptedDestroy(t, api.DestroyRequest{})
	testutil.Must(t, os.RemoveAll(n.Paths.Destroys()))
	testutil.Must(t, n.DestroyGuest(100))
	wantLeft(t, n, false, 0)
}

func TestDestroyIsNotResumedIfConfigHasChanged(t *testing.T) {
	for name, edit := range map[string]*strings.Replacer{
		"unlocked":         strings.NewReplacer("lock: destroyed\n", ""),
		"locked by a user": strings.NewReplacer("lock: destroyed\n", "lock: destroyed\nname: other\n"),
	} {
		t.Run(name, func(t *testing.T) {
			n, _ := interruptedDestroy(t, api.DestroyRequest{})
			key := model.GuestConfigKey("n1", 100)
			n.Put(key, edit.Replace(n.Get(key)))
			resume(t, n)
			wantLeft(t, n, true, 2)
		})
	}
}

func TestGuestIsDestroyedWithoutSpaceForItsRecord(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	testutil.Must(t, n.Create(100, "virtio0", "nas:1"))
	testutil.Must(t, os.MkdirAll(n.Paths.State, 0o700))
	testutil.Must(t, os.Symlink("nowhere", n.Paths.Destroys()))
	testutil.Must(t, n.DestroyGuest(100))
	wantLeft(t, n, false, 0)
}
