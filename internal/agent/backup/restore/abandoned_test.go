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
