package storages_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestAnIncompleteCloneGetsNoVolumeFromAUser(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("all", "\tshared 1\n")
	source := n.Allocate("all", 100)
	n.Put(model.GuestConfigKey("n2", 100), "lock: clone\n")
	n.Put(model.GuestConfigKey("n2", 101), "lock: clone\nsnapstate: prepare\nunused0: all:101/vm-101-disk-0.raw\n")
	const want = "guest 101 is an incomplete clone on node n2"
	_, err := n.Member.Storages.AllocateVolume(t.Context(), "all", storage.Allocation{VMID: 101, Size: 1 << 20})
	testutil.WantErrorWith(t, err, model.ErrBusy, want)
	request := api.VolumeCopy{Volume: source, Target: "all:101/vm-101-disk-0.raw"}
	_, err = n.Member.Backend.Files.CopyVolume(t.Context(), request)
	testutil.WantErrorWith(t, err, model.ErrBusy, want)
	_, err = n.Member.Storages.AllocateVolume(t.Context(), "all", storage.Allocation{VMID: 100, Size: 1 << 20})
	testutil.Must(t, err)
}
