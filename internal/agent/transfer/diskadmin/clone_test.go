package diskadmin_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/testutil"
)

func TestCloneUnlocksSourceAndNewGuest(t *testing.T) {
	agenttest.RequireQEMUImg(t)
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	testutil.Must(t, n.Create(100, "scsi0", "nas:0.01,format=raw", "tpmstate0", "nas:1,version=v2.0"))
	testutil.Must(t,
		n.Run(n.Member.Backend.Disks.Clone(t.Context(), 100, api.CloneRequest{NewID: 101, Format: "qcow2"})))
	n.Sync()
	if diff := cmp.Diff([]string{
		"nas:100/vm-100-disk-0.raw", "nas:100/vm-100-disk-1.raw", "nas:101/vm-101-disk-0.qcow2",
		"nas:101/vm-101-disk-1.raw",
	}, n.Volumes("nas")); diff != "" {
		t.Error(diff)
	}
	for _, id := range []model.VMID{100, 101} {
		if what := n.Member.Worker.Locks.Holders()[id]; what != "" {
			t.Errorf("guest %s is still busy: %s", id, what)
		}
	}
}

func TestConcurrentClonesRequireAStoppedGuest(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(model.GuestConfigKey("n1", 100), "name: web\n")
	first, err := n.Member.Disks.LockBoth(100, 101)
	testutil.Must(t, err)
	second, err := n.Member.Disks.LockBoth(100, 102)
	testutil.Must(t, err)
	first()
	second()
	n.AddRunning(100)
	first, err = n.Member.Disks.LockBoth(100, 101)
	testutil.Must(t, err)
	_, err = n.Member.Disks.LockBoth(100, 102)
	testutil.WantError(t, err, model.ErrBusy, "guest 100 is busy (live clone); wait for the operation to finish")
	first()
	if got := n.Member.Worker.Locks.Holders(); len(got) != 0 {
		t.Errorf("still held: %v", got)
	}
}

func TestCloneRefusesAUsedID(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	const existing = "name: db\n"
	n.Put(model.GuestConfigKey("n1", 100), "scsi0: "+n.Allocate("nas", 100)+"\n")
	n.Put(model.GuestConfigKey("n2", 101), existing)
	before := n.Volumes("nas")
	_, err := n.Member.Backend.Disks.Clone(t.Context(), 100, api.CloneRequest{NewID: 101})
	testutil.WantError(t, err, model.ErrExists, "unable to create VM 101 - VM 101 already exists on node 'n2'")
	if diff := cmp.Diff(before, n.Volumes("nas")); diff != "" || n.Get(model.GuestConfigKey("n2", 101)) != existing {
		t.Errorf("the refused clone changed something: %s", diff)
	}
}

func TestTemplateIncludesPendingChanges(t *testing.T) {
	agenttest.RequireQEMUImg(t)
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	volume := n.Allocate("nas", 100)
	n.Put(model.GuestConfigKey("n1", 100), "virtio0: "+volume+"\n\n[PENDING]\nvirtio0: "+volume+",iothread=1\n")
	testutil.Must(t, n.Run(n.Member.Backend.Disks.MakeTemplate(t.Context(), 100, "")))
	testutil.Must(t, n.Set("", "", "name", "web"))
	if got, want := n.Get(model.GuestConfigKey("n1", 100)),
		"virtio0: nas:100/base-100-disk-0.raw,iothread=1\ntemplate: 1\nname: web\n"; got != want {
		t.Errorf("the file is\n%s\nwant\n%s", got, want)
	}
}

// The target must refuse before the copy, which can take hours.
func TestCloneIsNotCreatedIfTheTargetRefusesIt(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	n.Storage("here", "\tshared 1\n\tnodes n1\n")
	n.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2})))
	n.Put(model.GuestConfigKey("n1", 100), "scsi0: "+n.Allocate("nas", 100)+"\n")
	clone := func(to string) error {
		_, err := n.Member.Backend.Disks.Clone(t.Context(), 100, api.CloneRequest{
			NewID: 101, Target: "n2", Storage: to,
		})
		return err
	}
	testutil.WantError(t, clone("here"), model.ErrInvalid,
		"target: scsi0: storage 'here' is not available on node n2 (restricted to n1)")
	testutil.WantError(t, clone(""), model.ErrUnavailable,
		"node n2 is not online; run `sauh cluster status` to see which nodes are online")
	n.Put(model.HARequestPrefix+"n2", string(state.MustJSON(ha.NodeRequest{Maintenance: true})))
	testutil.WantError(t, clone(""), model.ErrBusy, "node n2 is in maintenance mode and does not accept guests; "+
		"choose another node, or run `sauh ha maintenance off n2`")
}

func TestTheCleanupOfACloneKeepsTheIncompleteImageOfARunningCopy(t *testing.T) {
	for _, copiedTo := range []string{"nas", "other"} {
		n := agenttest.NewNode(t)
		part := filepath.Join(n.Storage("nas", ""), "images", "101", dir.PartPrefix+"1")
		testutil.Must(t, errors.Join(os.MkdirAll(filepath.Dir(part), 0o755), os.WriteFile(part, nil, 0o600)))
		n.Put(model.GuestConfigKey("n1", 101), "lock: clone\nsnapstate: prepare\n")
		n.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2})))
		n.Put(model.StorageUsePrefix+"n2", `[{"storage":"`+copiedTo+`","what":"copy of nas:7/vm-7-disk-0.raw"}]`)
		testutil.Must(t, n.Member.Disks.Reconcile(t.Context(), 101))
		if _, err := os.Stat(part); (err == nil) != (copiedTo == "nas") {
			t.Errorf("during a copy to %s: %v", copiedTo, err)
		}
	}
}
