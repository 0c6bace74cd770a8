package migration_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

func TestDisksFollowTheStorageMapOnlineAndOffline(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	for _, name := range []string{"one", "two", "three"} {
		n.Storage(name, "")
	}
	first, second, shared := n.Allocate("one", 100), n.Allocate("two", 100), n.Allocate("nas", 100)
	source := n.Member.MigrationSource
	targets := func(storageMap string) (names string) {
		t.Helper()
		guest, set := testutil.Value(source.Files.Readable(100))(t), testutil.Value(source.Storages.Cached())(t)
		process := qemuvm.Of(n.Member.Processes.Get(100))
		for _, d := range testutil.Value(source.LocalDisksToMigrate(t.Context(), guest, process, set, storageMap))(t) {
			names += d.Storage + " "
		}
		return names
	}

	n.Put(model.GuestConfigKey("n1", 100), "scsi2: "+shared+"\n")
	if got := targets("three"); got != "" {
		t.Errorf("a shared disk goes to %s", got)
	}

	n.Put(model.GuestConfigKey("n1", 100), "scsi0: "+first+"\nscsi1: "+second+"\nscsi2: "+shared+"\n")
	for _, mode := range []string{"offline", "online"} {
		if mode == "online" {
			n.AddRunningVM(agenttest.RunningSpec(qemu.Disk{ID: "scsi0", Volume: first, Format: storage.Raw},
				qemu.Disk{ID: "scsi1", Volume: second, Format: storage.Raw}))
		}
		for storageMap, want := range map[string]string{
			"one:two,two:one": "two one ", "one:three": "three two ", "two:one,three": "three one ", "1": "one two ",
		} {
			if got := targets(storageMap); got != want {
				t.Errorf("%s with %s: the disks go to %q, want %q", mode, storageMap, got, want)
			}
		}
	}
}
