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

	"sauh.dev/sauh/internal/agent/backup/restore"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// incomplete returns the values of the keys that list new volumes.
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
			wantText(t, fmt.Sprint(n.incomplete()), `"node":"n1"`, `"all:100/vm-100-disk-0.raw":1048576`)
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
		testutil.Must(t, errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, make([]byte, size), 0o600),
			os.Chtimes(file, when, when)))
		n.Put(restore.IncompletePrefix+rand.Text(),
			fmt.Sprintf(`{"node":%q,"joined":%d,"vmid":%d,"volumes":{"all:%s":4096}}`, node, joined, id, name))
		return "all:" + name
	}
	abandon(101, "removed", 5, 4096, time.Hour)
	abandon(102, "n2", 4, 4096, time.Hour) // it has since been installed again
	abandon(103, "n1", 0, 4096, time.Hour) // this node has no record of it
	attached, reused := abandon(104, "removed", 5, 4096, time.Hour), abandon(105, "removed", 5, 8192, time.Hour)
	n.Put(model.GuestConfigKey("n1", 104), "unused0: "+attached+"\n")
	member, written := abandon(106, "n2", 5, 4096, time.Hour), abandon(107, "removed", 5, 4096, 0)
	elsewhere := abandon(108, "removed", 5, 4096, time.Hour)
	n.Put(model.GuestConfigKey("n2", 108), "name: elsewhere\n")

	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { n.Member.Restores.Run(ctx); close(done) }()
	testutil.Eventually(t, "only the last three keys are left", func() bool { return len(n.incomplete()) == 3 })
	cancel()
	<-done
	if diff := cmp.Diff([]string{attached, reused, member, written, elsewhere}, n.Volumes("all")); diff != "" {
		t.Error(diff)
	}
}

func TestAVolumeThatAUserReplacesIsNoLongerIncomplete(t *testing.T) {
	n := newVMNode(t)
	n.Storage("all", "\tshared 1\n")
	const first, second = "all:101/vm-101-disk-0.raw", "all:101/vm-101-disk-1.raw"
	allocate := func() {
		_, err := n.Member.Storages.AllocateVolume(t.Context(), "all",
			storage.Allocation{VMID: 101, Format: storage.Raw, Size: 1 << 20})
		testutil.Must(t, err)
	}
	allocate()
	n.Put(model.NodePrefix+"n2", `{"name":"n2","joined":5}`)
	n.Put(restore.IncompletePrefix+rand.Text(),
		fmt.Sprintf(`{"node":"n2","joined":5,"vmid":101,"volumes":{%q:1048576,%q:1048576}}`, first, second))

	allocate()
	if got := fmt.Sprint(n.incomplete()); !strings.Contains(got, first) || strings.Contains(got, second) {
		t.Errorf("after the allocation of %s: %s", second, got)
	}
	_, err := n.Member.Storages.DeleteVolume(t.Context(), first)
	testutil.Must(t, err)
	testutil.Eventually(t, "the key and the volume are gone", func() bool {
		return len(n.incomplete()) == 0 && len(n.Volumes("all")) == 1
	})
}

// replace frees a volume, if it exists, and allocates another under its name, as a user of another node would.
func (n *vmNode) replace(volid string, id model.VMID) string {
	n.Sync()
	if slices.Contains(n.Volumes("all"), volid) {
		_, err := n.wait(n.Member.Storages.DeleteVolume(n.t.Context(), volid))
		testutil.Must(n.t, err)
	}
	a := storage.Allocation{VMID: id, Name: fmt.Sprintf("vm-%s-disk-0", id), Format: storage.Raw, Size: 1 << 20}
	v, err := n.Member.Storages.AllocateVolume(n.t.Context(), "all", a)
	testutil.Must(n.t, err)
	return v.ID
}

// cutOffAfter lets transactions fail after the first one that writes text, as if the node were lost there.
func (n *vmNode) cutOffAfter(text string) {
	lost := false
	n.Store.OnTxn(func(txn store.Txn) error {
		if lost {
			return errors.New("lost")
		}
		lost = slices.ContainsFunc(txn.Then, func(op store.Op) bool { return strings.Contains(string(op.Value), text) })
		return nil
	})
}

func TestTheCleanupKeepsAVolumeThatReusesTheNameOfANewOne(t *testing.T) {
	const volid = "all:100/vm-100-disk-0.raw"
	for _, listed := range []string{`"all:vm-100-disk-0":0`, `"` + volid + `":1048576`} {
		for _, reused := range []bool{false, true} {
			n := newVMNode(t)
			dir := n.Storage("all", "\tshared 1\n")
			token := rand.Text()
			file := filepath.Join(dir, "images", "100", "vm-100-disk-0.raw")
			record := fmt.Sprintf(`{"vmid":100,"token":%q,"new":["all:vm-100-disk-0"],"shared":{%s}}`, token, listed)
			testutil.Must(t, errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, nil, 0o600),
				os.MkdirAll(n.Member.Restores.Dir, 0o700),
				os.WriteFile(filepath.Join(n.Member.Restores.Dir, "100-"+token+".json"), []byte(record), 0o600)))
			n.Put(restore.IncompletePrefix+token, `{"node":"n1","vmid":100,"volumes":{`+listed+`}}`)
			var want []string
			if reused {
				want = append(want, n.replace(volid, 100))
			}
			n.sweep()
			if got := n.Volumes("all"); !slices.Equal(got, want) || len(n.incomplete()) > 0 {
				t.Errorf("listed as %s: got %q, want %q; keys %v", listed, got, want, n.incomplete())
			}
		}
	}
}

func TestAVolumeIsDeletedIfItsRestoreEndsBeforeListingItsSize(t *testing.T) {
	n := newVMNode(t)
	n.Storage("all", "\tshared 1\n")
	archive := n.save(oneDisk, "drive-scsi0")
	n.cutOffAfter(`"all:vm-100-disk-0":0`)
	_, err := n.restore(api.GuestRestoreRequest{VMID: 100, Archive: archive, Storage: "all"})
	wantError(t, err, "lost")
	n.Store.OnTxn(nil)
	n.sweep()
	if got := n.Volumes("all"); len(got) > 0 || len(n.incomplete()) > 0 {
		t.Errorf("left are %q and the keys %v", got, n.incomplete())
	}
}

func TestTheCleanupKeepsAVolumeThatReusesTheNameOfAnOldOne(t *testing.T) {
	for _, reused := range []bool{false, true} {
		n := newVMNode(t)
		n.Storage("all", "\tshared 1\n")
		testutil.Must(t, n.Create(100, "scsi0", "all:0.001,format=raw"))
		old, archive := n.Volumes("all")[0], n.save(oneDisk, "drive-scsi0")
		n.cutOffAfter("name: saved")
		_, _ = n.restore(api.GuestRestoreRequest{VMID: 100, Archive: archive, Storage: "all", Force: true})
		n.Store.OnTxn(nil)
		if got := n.Volumes("all"); len(got) != 2 {
			t.Fatalf("before the cleanup: %q", got)
		}
		if reused {
			n.replace(old, 100)
		}
		n.sweep()
		if got := n.Volumes("all"); slices.Contains(got, old) != reused {
			t.Errorf("reused %t: got %q", reused, got)
		}
	}
}
