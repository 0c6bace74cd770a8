package restore_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/agent/backup/restore"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// incomplete returns the store's records of the volumes that unfinished restores have created.
func (n *vmNode) incomplete() (values []string) {
	all, _, err := n.Store.List(n.t.Context(), restore.IncompletePrefix, store.Linearizable)
	testutil.Must(n.t, err)
	for _, kv := range all {
		values = append(values, string(kv.Value))
	}
	return values
}

func TestVolumesOnSharedStorageAreListedAsIncompleteUntilTheCommit(t *testing.T) {
	n := newVMNode(t)
	n.Storage("all", "\tshared 1\n")
	r := api.GuestRestoreRequest{VMID: 100, Archive: n.save(oneDisk, "drive-scsi0"), Storage: "all"}
	for _, outcome := range []error{errors.New("failed"), nil} {
		n.onRestore(func(context.Context) error {
			identity, err := n.Member.Storages.Identity(t.Context(), "all:100/vm-100-disk-0.raw")
			if err != nil || identity == "" {
				t.Errorf("the volume has no identity: %v", err)
			}
			wantText(t, fmt.Sprint(n.incomplete()), `"node":"n1"`, `"all:100/vm-100-disk-0.raw":1048576`,
				`"identities":{"all:100/vm-100-disk-0.raw":"`+identity+`"`)
			return outcome
		})
		committed := false
		n.Store.OnTxn(func(txn store.Txn) error { // the node is lost right after the commit
			if committed {
				return errors.New("lost")
			}
			committed = slices.ContainsFunc(txn.Then, func(op store.Op) bool {
				return strings.Contains(string(op.Value), "name: saved")
			})
			return nil
		})
		if _, err := n.restore(r); (err == nil) != (outcome == nil) || len(n.incomplete()) > 0 {
			t.Errorf("outcome %v: error %v, left %v", outcome, err, n.incomplete())
		}
	}
}

func TestTheIncompleteVolumesOfARemovedNodeAreDeleted(t *testing.T) {
	n := newVMNode(t)
	dir := n.Storage("all", "\tshared 1\n")
	n.Put(model.NodePrefix+"n2", `{"name":"n2","joined":5}`)
	abandon := func(id model.VMID, node string, joined, size int, age time.Duration) string {
		name := fmt.Sprintf("%d/vm-%[1]d-disk-0.raw", id)
		file, when := filepath.Join(dir, "images", name), time.Now().Add(-age)
		testutil.Must(t, errors.Join(os.MkdirAll(filepath.Dir(file), 0o755),
			os.WriteFile(file, make([]byte, size), 0o600),
			os.Chtimes(file, when, when)))
		identity, err := n.Member.Storages.Identity(t.Context(), "all:"+name)
		testutil.Must(t, err)
		n.Put(restore.IncompletePrefix+rand.Text(), fmt.Sprintf(
			`{"node":%q,"joined":%d,"vmid":%d,"volumes":{"all:%s":4096},"identities":{"all:%[4]s":%q}}`,
			node, joined, id, name, identity))
		return "all:" + name
	}
	abandon(101, "removed", 5, 4096, time.Hour)
	abandon(102, "n2", 4, 4096, time.Hour) // the node has since been installed again
	abandon(103, "n1", 0, 4096, time.Hour) // this node has no record of it
	attached, reused := abandon(104, "removed", 5, 4096, time.Hour), abandon(105, "removed", 5, 8192, time.Hour)
	n.Put(model.GuestConfigKey("n1", 104), "unused0: "+attached+"\n")
	member, written := abandon(106, "n2", 5, 4096, time.Hour), abandon(107, "removed", 5, 4096, 0)
	elsewhere := abandon(108, "removed", 5, 4096, time.Hour)
	n.Put(model.GuestConfigKey("n2", 108), "name: elsewhere\n")
	replaced := abandon(109, "removed", 5, 4096, 0)
	replace(t, dir, replaced)

	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { n.Member.Restores.Run(ctx); close(done) }()
	testutil.Eventually(t, "only the keys of 106 to 108 are left", func() bool { return len(n.incomplete()) == 3 })
	cancel()
	<-done
	want := []string{attached, reused, member, written, elsewhere, replaced}
	if diff := cmp.Diff(want, n.Volumes("all")); diff != "" {
		t.Error(diff)
	}
}

// replace puts another file of the same size in the place of a volume, as an external program would.
func replace(t *testing.T, dir, volid string) {
	t.Helper()
	file := filepath.Join(dir, "images", strings.TrimPrefix(volid, "all:"))
	old, err := os.Stat(file)
	testutil.Must(t, err)
	testutil.Must(t, errors.Join(os.Remove(file), os.WriteFile(file, make([]byte, old.Size()), 0o600),
		os.Chtimes(file, old.ModTime(), old.ModTime())))
}

// disconnectAfter fails all transactions after the first one that writes text, as if the node were lost there.
func (n *vmNode) disconnectAfter(text string) {
	lost := false
	n.Store.OnTxn(func(txn store.Txn) error {
		if lost {
			return errors.New("lost")
		}
		lost = slices.ContainsFunc(txn.Then, func(op store.Op) bool { return strings.Contains(string(op.Value), text) })
		return nil
	})
}

const local, shared = "", "\tshared 1\n"

func TestCleanupKeepsVolumeReusingNameOfAnIncompleteOne(t *testing.T) {
	const volid = "all:100/vm-100-disk-0.raw"
	for _, c := range []struct{ options, use string }{
		{shared, "none"},
		{shared, "replaced"},
		{shared, "overwritten"},
		{local, "none"},
		{local, "replaced"},
		{shared, "written later"},
		{local, "written later"},
	} {
		n, use := newVMNode(t), c.use
		dir := n.Storage("all", c.options)
		archive := n.save(oneDisk, "drive-scsi0")
		n.onRestore(func(context.Context) error {
			n.Store.OnTxn(func(store.Txn) error { return errors.New("lost") })
			return nil
		})
		_, err := n.restore(api.GuestRestoreRequest{VMID: 100, Archive: archive, Storage: "all"})
		wantError(t, err, "lost")
		n.Store.OnTxn(nil)
		if got := n.Volumes("all"); !slices.Contains(got, volid) {
			t.Fatalf("before the cleanup: %q", got)
		}
		switch use {
		case "replaced":
			replace(t, dir, volid)
		case "written later":
			later := time.Now().Add(time.Hour)
			testutil.Must(t, os.Chtimes(filepath.Join(dir, "images/100/vm-100-disk-0.raw"), later, later))
		case "overwritten":
			testutil.Must(t,
				os.WriteFile(filepath.Join(dir, "images/100/vm-100-disk-0.raw"), make([]byte, 4096), 0o600))
		}
		n.sweep()
		if got := n.Volumes("all"); slices.Contains(got, volid) != (use != "none") || len(n.incomplete()) > 0 {
			t.Errorf("%q: got %q and the keys %v", c, got, n.incomplete())
		}
	}
}

func TestCleanupKeepsSharedVolumeRecordedWithoutIdentity(t *testing.T) {
	for _, list := range []string{`"new":["all:vm-100-disk-0"]`, `"obsolete":["all:100/vm-100-disk-0.raw"]`} {
		n := newVMNode(t)
		n.Storage("all", "\tshared 1\n")
		volid, token := n.Allocate("all", 100), rand.Text()
		record := fmt.Sprintf(`{"vmid":100,"token":%q,"decided":true,%s}`, token, list)
		testutil.Must(t, errors.Join(os.MkdirAll(n.Member.Restores.Dir, 0o700),
			os.WriteFile(filepath.Join(n.Member.Restores.Dir, "100-"+token+".json"), []byte(record), 0o600)))
		n.sweep()
		if got := n.Volumes("all"); !slices.Contains(got, volid) {
			t.Errorf("%s: got %q", list, got)
		}
	}
}

func TestNewVolumeIsDeletedIfRestoreCannotRecordIt(t *testing.T) {
	n := newVMNode(t)
	n.Storage("all", "\tshared 1\n")
	archive := n.save(oneDisk, "drive-scsi0")
	n.disconnectAfter("being restored")
	_, err := n.restore(api.GuestRestoreRequest{VMID: 100, Archive: archive, Storage: "all"})
	wantError(t, err, "record the new volumes")
	n.Store.OnTxn(nil)
	n.sweep()
	if got := n.Volumes("all"); len(got) > 0 || len(n.incomplete()) > 0 {
		t.Errorf("left over: %q and the keys %v", got, n.incomplete())
	}
}

func TestCleanupKeepsVolumeThatReusesNameOfAReplacedOne(t *testing.T) {
	for _, c := range []struct {
		options string
		reused  bool
	}{{shared, false}, {shared, true}, {local, false}, {local, true}} {
		n, reused := newVMNode(t), c.reused
		dir := n.Storage("all", c.options)
		testutil.Must(t, n.Create(100, "scsi0", "all:0.001,format=raw"))
		old, archive := n.Volumes("all")[0], n.save(oneDisk, "drive-scsi0")
		n.disconnectAfter("name: saved")
		_, _ = n.restore(api.GuestRestoreRequest{VMID: 100, Archive: archive, Storage: "all", Force: true})
		n.Store.OnTxn(nil)
		if got := n.Volumes("all"); len(got) != 2 {
			t.Fatalf("before the cleanup: %q", got)
		}
		if reused {
			replace(t, dir, old)
		}
		n.sweep()
		if got := n.Volumes("all"); slices.Contains(got, old) != reused {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestRestoreCleansUpOnFileSystemWithoutFileHandles(t *testing.T) {
	if !testutil.Privileged() {
		t.Skip("needs root to mount")
	}
	n := newVMNode(t)
	dir := filepath.Join(n.Storage("all", "\tshared 1\n"), "images", "100") // ramfs would report no free space
	testutil.Must(t, errors.Join(os.MkdirAll(dir, 0o755), unix.Mount("ramfs", dir, "ramfs", 0, "")))
	t.Cleanup(func() { testutil.Must(t, unix.Unmount(dir, unix.MNT_DETACH)) })
	r := api.GuestRestoreRequest{VMID: 100, Archive: n.save(oneDisk, "drive-scsi0"), Storage: "all", Force: true}
	for _, outcome := range []error{nil, errors.New("failed"), nil} {
		n.onRestore(func(context.Context) error { return outcome })
		if _, err := n.restore(r); (err == nil) != (outcome == nil) || len(n.Volumes("all")) != 1 {
			t.Errorf("outcome %v: got %v and the volumes %q", outcome, err, n.Volumes("all"))
		}
	}
}
