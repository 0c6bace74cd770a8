package inventory_test

import (
	"os"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func wantNextID(t *testing.T, n *agenttest.Node, want model.VMID) {
	t.Helper()
	if got, err := n.Member.Inventory.NextID(t.Context()); got != want || err != nil {
		t.Errorf("got %d, %v; want %d", got, err, want)
	}
}

func TestNextIDSkipsDestroyedGuests(t *testing.T) {
	n := agenttest.NewNode(t)
	for _, id := range []model.VMID{100, 100, 102 + model.DeletedKeys} {
		n.Put(model.GuestConfigKey("n1", id), "name: web\n")
		testutil.Must(t, n.DestroyGuest(id))
	}
	wantNextID(t, n, 101)
	n.Put(model.DeletedKey(101), "1") // as Sauh 0.2.0 records it
	wantNextID(t, n, 102)
}

func TestNextIDSkipsIDsWithVolumesOrBackups(t *testing.T) {
	n := agenttest.NewNode(t)
	dir := n.StorageFor("nas", "images,backup")
	for _, file := range []string{"dump/vzdump-lxc-100-2026_01_01-03_04_05.tar", "images/101/vm-101-disk-0.raw"} {
		testutil.Must(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, file)), 0o755))
		testutil.Must(t, os.WriteFile(filepath.Join(dir, file), make([]byte, 512), 0o600))
	}
	testutil.Eventually(t, "the other nodes can learn of the IDs", func() bool {
		testutil.Must(t, n.Member.Inventory.RecordStoredIDs(t.Context()))
		n.Sync()
		return n.Get(model.DeletedKey(100)) == "100" && n.Get(model.DeletedKey(101)) == "101"
	})
	n.Delete(model.DeletedKey(100))
	n.Delete(model.DeletedKey(101))
	wantNextID(t, n, 102)
}
