package storages_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestVolumeCannotBeAllocatedForIncompleteClone(t *testing.T) {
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

func TestAVolumeWithoutAnIdentityCountsAsReplaced(t *testing.T) {
	if !testutil.Privileged() {
		t.Skip("needs root to mount")
	}
	n := agenttest.NewNode(t)
	dir := n.Storage("all", "\tshared 1\n")
	testutil.Must(t, unix.Mount("ramfs", dir, "ramfs", 0, "")) // it has neither creation times nor file handles
	t.Cleanup(func() { testutil.Must(t, unix.Unmount(dir, unix.MNT_DETACH)) })
	file := filepath.Join(dir, "images", "100", "vm-100-disk-0.raw")
	testutil.Must(t, errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, nil, 0o600)))
	const volid = "all:100/vm-100-disk-0.raw"
	if identity := testutil.Value(n.Member.Storages.Identity(t.Context(), volid))(t); identity != "" {
		t.Fatalf("the volume has the identity %q", identity)
	}
	for id, want := range map[string]bool{volid: true, "all:100/vm-100-disk-1.raw": false} {
		if got, err := n.Member.Storages.IsReplaced(t.Context(), id, ""); err != nil || got != want {
			t.Errorf("%s: got %t, %v", id, got, err)
		}
	}
}
