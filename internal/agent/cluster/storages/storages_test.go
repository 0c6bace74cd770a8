package storages_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestAVolumeIsDeletedUnlessAGuestNeedsItOnThisNode(t *testing.T) {
	n := agenttest.NewNode(t)
	dir := n.Storage("disks", "")
	n.Storage("nas", "\tshared 1\n")
	mine, other, shared := n.Allocate("disks", 100), n.Allocate("disks", 101), n.Allocate("nas", 101)
	n.Put(model.GuestConfigKey("n1", 100), "virtio0: "+mine+"\n")
	n.Put(model.GuestConfigKey("n2", 101), "virtio0: "+other+"\nvirtio1: "+shared+"\n")
	refuses := func(volume, reason string) {
		t.Helper()
		_, err := n.Member.Storages.DeleteVolume(t.Context(), volume)
		testutil.WantError(t, err, model.ErrBusy, reason)
	}
	refuses(mine, "volume "+mine+" is in use as virtio0 of guest 100 on n1; detach it first")
	refuses(shared, "volume "+shared+" is in use as virtio1 of guest 101 on n2; detach it first")

	n.Put(model.IntentPrefix+"101", `{"vmid":101,"source":"n2","target":"n1"}`)
	refuses(other, "guest 101 is being migrated; wait for the migration to finish")
	n.Delete(model.IntentPrefix + "101")
	n.Put(model.FailoverKey(101, "n1"), `{"to":"n2"}`)
	refuses(other, "node n1 failed while it owned guest 101: its old disks must be set aside first")
	n.Delete(model.FailoverKey(101, "n1"))

	mark := filepath.Join(dir, "images", "101", "copy.rep_101-0_1000.a."+filepath.Base(other))
	testutil.Must(t, os.WriteFile(mark, nil, 0o600))
	n.Put(state.ReplicationCfgKey, "local: 101-0\n\ttarget n1\n")
	refuses(other,
		"volume "+other+" is a replica of replication job 101-0; delete it with `sauh replication remove 101-0`")
	n.Delete(state.ReplicationCfgKey) // with --keep

	n.Put(model.GuestConfigKey("n2", 101), "memory: much\nvirtio1: "+shared+"\n")
	refuses(shared, "volume "+shared+
		" is in use as a volume of guest 101 on n2, whose configuration cannot be parsed; detach it first")
	n.Sync()
	testutil.WantError(t, n.Member.Storages.RemoveStorage(t.Context(), "nas"), model.ErrBusy,
		"storage 'nas' is referenced by the configuration of guest 101 on n2, which cannot be parsed; fix that first")

	unused := n.Allocate("disks", 100)
	n.Put(model.GuestConfigKey("n1", 100), "virtio0: "+mine+"\nunused0: "+unused+"\n")
	testutil.Must(t, n.Run(n.Member.Storages.DeleteVolume(t.Context(), unused)))
	if got, want := n.Get(model.GuestConfigKey("n1", 100)), "virtio0: "+mine+"\n"; got != want {
		t.Errorf("the guest's configuration is\n%s", got)
	}
	testutil.Must(t, n.Run(n.Member.Storages.DeleteVolume(t.Context(), other)))
	if left, err := os.ReadDir(filepath.Dir(mark)); err == nil && len(left) > 0 &&
		strings.Contains(left[0].Name(), "disk") {
		t.Errorf("left over: %v", left)
	}
}
