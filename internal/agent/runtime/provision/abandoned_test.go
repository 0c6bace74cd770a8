package provision_test

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/generation"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/testutil"
)

// abandonedFixture is a node with two abandoned volumes of guest 100: the transaction that would add them to its
// configuration got no response and is not committed.
type abandonedFixture struct {
	*agenttest.Node
	dir    string
	txn    store.Txn
	others []string // the volumes from before
}

// eachAbandoned runs test for a new guest and for new disks of a guest.
func eachAbandoned(t *testing.T, test func(*testing.T, *abandonedFixture)) {
	t.Helper()
	t.Run("new guest", func(t *testing.T) { test(t, abandon(t, true)) })
	t.Run("new disks", func(t *testing.T) { test(t, abandon(t, false)) })
}

func abandon(t *testing.T, newGuest bool) *abandonedFixture {
	t.Helper()
	a := &abandonedFixture{Node: agenttest.NewNode(t)}
	a.dir = a.Storage("nas", "")
	a.Allocate("nas", 100) // a user's volume, which belongs to no guest's configuration
	if !newGuest {
		testutil.Must(t, a.Create(100, "virtio0", "nas:1"))
	}
	a.others = a.Volumes("nas")
	a.Store.OnTxn(func(txn store.Txn) error { a.txn = txn; return store.ErrNoQuorum })
	var err error
	if newGuest {
		err = a.Create(100, "scsi0", "nas:1,format=raw", "ide2", "nas:cloudinit")
	} else {
		err = a.Set("", "", "scsi0", "nas:1,format=raw", "ide2", "nas:cloudinit")
	}
	a.Store.OnTxn(nil)
	if got := a.Volumes("nas"); err == nil || len(got) != len(a.others)+2 {
		t.Fatalf("got %v and the volumes %q", err, got)
	}
	return a
}

func (a *abandonedFixture) recover() error {
	return a.Member.Provisioner.RecoverNewVolumes(a.T.Context(), 100)
}

func (a *abandonedFixture) wantRecovered(more int) {
	a.T.Helper()
	testutil.Must(a.T, a.recover())
	got := a.Volumes("nas")
	missing := slices.ContainsFunc(a.others, func(v string) bool { return !slices.Contains(got, v) })
	if missing || len(got) != len(a.others)+more {
		a.T.Errorf("got %q, want %q and %d more", got, a.others, more)
	}
	wantNoRecord(a.Node)
}

func (a *abandonedFixture) editRecord(pattern, replacement string) {
	a.T.Helper()
	path := filepath.Join(a.Paths.NewVolumes(), "100")
	record, err := os.ReadFile(path)
	testutil.Must(a.T, err)
	record = regexp.MustCompile(pattern).ReplaceAll(record, []byte(replacement))
	testutil.Must(a.T, os.WriteFile(path, record, 0o600))
}

func wantNoRecord(n *agenttest.Node) {
	n.T.Helper()
	if records, _ := os.ReadDir(n.Paths.NewVolumes()); len(records) > 0 {
		n.T.Errorf("the record %s is left", records[0].Name())
	}
}

func TestAbandonedVolumesAreDeletedAndCannotBeCommittedLater(t *testing.T) {
	eachAbandoned(t, func(t *testing.T, a *abandonedFixture) {
		part := filepath.Join(a.dir, "images", "100", dir.PartPrefix+"1")
		testutil.Must(t, os.WriteFile(part, nil, 0o600))
		a.wantRecovered(0)
		if _, err := os.Stat(part); err == nil {
			t.Error("the incomplete image is left")
		}
		if _, err := a.Store.Txn(t.Context(), a.txn); !errors.Is(err, store.ErrConflict) {
			t.Errorf("the late transaction: got %v, want a conflict", err)
		}
	})
}

func TestVolumesThatWereCommittedLateAreKept(t *testing.T) {
	eachAbandoned(t, func(t *testing.T, a *abandonedFixture) {
		_, err := a.Store.Txn(t.Context(), a.txn)
		testutil.Must(t, err)
		a.wantRecovered(2)
	})
}

func TestAbandonedVolumesAreKeptIfTheGuestIsOnAnotherNode(t *testing.T) {
	eachAbandoned(t, func(_ *testing.T, a *abandonedFixture) {
		a.Put(model.GuestConfigKey("n2", 100), "memory: 32\n")
		a.Put(model.VMIDPrefix+"100", string(model.VM.VMIDRecord("n2")))
		if key := model.GuestConfigKey("n1", 100); a.Get(key) != "" {
			a.Delete(key)
		}
		a.wantRecovered(2)
	})
}

// disk is the abandoned volume of scsi0 of a new guest.
const disk = "nas:100/vm-100-disk-1.raw"

func TestAnAbandonedVolumeIsKeptIfAnotherGuestHasIt(t *testing.T) {
	for _, key := range []string{"scsi0", "unused0"} {
		a := abandon(t, true)
		a.Put(model.GuestConfigKey("n1", 101), key+": "+disk+"\n")
		a.wantRecovered(1)
	}
}

func TestAnAbandonedVolumeIsKeptIfANewTaskUsesIt(t *testing.T) {
	for _, params := range [][]string{{"scsi0", disk, "scsi1", "nas:1"}, {"scsi0", "nas:0,import-from=" + disk}} {
		a := abandon(t, true)
		testutil.Must(t, a.Create(100, params...))
		a.wantRecovered(2)
	}
}

func TestAbandonedVolumesAreKeptAfterARecoveryOfTheStore(t *testing.T) {
	eachAbandoned(t, func(_ *testing.T, a *abandonedFixture) {
		a.Put(generation.Key, `{"number":1}`)
		a.wantRecovered(2)
	})
}

func TestVolumesThatWereAbandonedLongAgoAreKept(t *testing.T) {
	a := abandon(t, true)
	a.editRecord(`"time":"[0-9-]+`, `"time":"2020-01-01`)
	a.wantRecovered(2)
}

func TestAnAbandonedVolumeIsDeletedOnlyOnce(t *testing.T) {
	a := abandon(t, true)
	obstacle := filepath.Join(a.dir, "images", "100", dir.PartPrefix+"1")
	testutil.Must(t, os.MkdirAll(filepath.Join(obstacle, "file"), 0o700))
	if a.recover() == nil {
		t.Fatal("the cleanup is complete")
	}
	testutil.Must(t, os.RemoveAll(obstacle))
	if reused := a.Allocate("nas", 100); reused != disk {
		t.Fatalf("the new volume is %s", reused)
	}
	a.Store.OnTxn(func(store.Txn) error { return errors.New("fenced twice") })
	a.wantRecovered(1)
}

func TestAVolumeThatReusesTheNameOfAnAbandonedOneIsKept(t *testing.T) {
	a := abandon(t, true)
	testutil.Must(t, os.Remove(filepath.Join(a.dir, "images", "100", filepath.Base(disk))))
	if reused := a.Allocate("nas", 100); reused != disk {
		t.Fatalf("the new volume is %s", reused)
	}
	a.others = append(a.others, disk)
	a.wantRecovered(0)
}

func TestAbandonedVolumesWithoutARecordedIdentityAreKept(t *testing.T) {
	a := abandon(t, true)
	a.editRecord(`"identities"`, `"unknown"`)
	a.wantRecovered(2)
}

func TestTheIncompleteImageOfAnotherTaskIsKept(t *testing.T) {
	for _, what := range []string{"allocation of a volume", "copy of nas:7/vm-7-disk-0.raw"} {
		a := abandon(t, true)
		part := filepath.Join(a.dir, "images", "100", dir.PartPrefix+"1")
		testutil.Must(t, os.WriteFile(part, nil, 0o600))
		a.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2})))
		a.Put(model.StorageUsePrefix+"n2", `[{"storage":"nas","what":"`+what+`"}]`)
		testutil.WantErrorWith(t, a.recover(), model.ErrBusy, what)
		_, err := os.Stat(part)
		testutil.Must(t, err)
		a.Put(model.StorageUsePrefix+"n2", `[{"storage":"other","what":"`+what+`"}]`)
		a.wantRecovered(0)
	}
}

// Deleting the volumes can take minutes, in which another node may take the ID.
func TestTheIncompleteImageOfALaterCreationIsKept(t *testing.T) {
	for key, value := range map[string]string{
		model.StorageUsePrefix + "n2":   `[{"storage":"nas","what":"creation of guest 100"}]`,
		model.GuestConfigKey("n2", 100): "lock: create\n",
	} {
		a := abandon(t, true)
		part := filepath.Join(a.dir, "images", "100", dir.PartPrefix+"1")
		testutil.Must(t, os.WriteFile(part, nil, 0o600))
		a.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2})))
		a.Put(key, value)
		refused := a.Member.Creator.RemoveParts(t.Context(), 100, "nas")
		if _, err := os.Stat(part); err != nil {
			t.Errorf("with %s: %v; the cleanup returned %v", key, err, refused)
		}
	}
}

func TestAbandonedVolumesWaitForTheirStorage(t *testing.T) {
	eachAbandoned(t, func(t *testing.T, a *abandonedFixture) {
		testutil.Must(t, os.Rename(a.dir, a.dir+".away"))
		if err := a.recover(); !errors.Is(err, model.ErrUnavailable) {
			t.Errorf("got %v without the storage", err)
		}
		testutil.Must(t, os.Rename(a.dir+".away", a.dir))
		a.wantRecovered(0)
	})
}

func TestAbandonedVolumesWaitForAnotherNodeThatCreatesTheGuest(t *testing.T) {
	a := abandon(t, true)
	a.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2})))
	a.Put(model.StorageUsePrefix+"n2", `[{"storage":"nas","what":"creation of guest 100"}]`)
	testutil.WantErrorWith(t, a.recover(), model.ErrBusy, "node n2 is creating guest 100")
	a.Put(model.StorageUsePrefix+"n2", "[]")
	a.wantRecovered(0)
}

func TestARepeatedCreationDeletesAbandonedVolumesFirst(t *testing.T) {
	a := abandon(t, true)
	testutil.Must(t, a.Create(100, "scsi0", "nas:1,format=raw", "ide2", "nas:cloudinit"))
	wantNoRecord(a.Node)
	a.wantRecovered(2)
}

func TestAVolumeThatAFailedCreationCannotDeleteIsDeletedLater(t *testing.T) {
	a := &abandonedFixture{Node: agenttest.NewNode(t)}
	a.dir = a.Storage("nas", "")
	a.Store.OnTxn(func(store.Txn) error { return errors.Join(errors.New("refused"), os.Rename(a.dir, a.dir+".away")) })
	if a.Create(100, "scsi0", "nas:1") == nil {
		t.Fatal("the guest was created")
	}
	a.Store.OnTxn(nil)
	testutil.Must(t, os.Rename(a.dir+".away", a.dir))
	a.wantRecovered(0)
}

func TestGuestIsCreatedWithoutSpaceForVolumeRecord(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	testutil.Must(t, os.MkdirAll(n.Paths.State, 0o700))
	testutil.Must(t, os.Symlink("nowhere", n.Paths.NewVolumes()))
	testutil.Must(t, n.Create(100, "virtio0", "nas:1"))
}
