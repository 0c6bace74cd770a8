package migration_test

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

func TestSnapshotsMigrateOnlineOnlyToAZFSReplica(t *testing.T) {
	const job = "local: 100-0\n\ttarget n2\n"
	for name, tt := range map[string]struct {
		volume, to, jobs string
		want             string
	}{
		"replicated":    {"tank:vm-100-disk-0", "tank", job, ""},
		"no job":        {"tank:vm-100-disk-0", "tank", "", "`sauh replication add 100 --to n2 --schedule '*/15'`"},
		"other storage": {"tank:vm-100-disk-0", "own", job, "not replicated to storage own on node n2"},
		"directory":     {"own:100/vm-100-disk-0.qcow2", "own", job, "storage own cannot replicate them"},
	} {
		t.Run(name, func(t *testing.T) {
			n := agenttest.NewNode(t)
			n.Put(state.StorageCfgKey, "zfspool: tank\n\tpool tank\n\ndir: own\n\tpath /own\n\tcontent images\n")
			n.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2"})))
			n.Put(state.ReplicationCfgKey, tt.jobs)
			n.Put(model.GuestConfigKey("n1", 100), "scsi0: "+tt.volume+"\n\n[one]\nsnaptime: 1\nscsi0: "+tt.volume+"\n")
			d := n.Member.MigrationSource
			err := d.CheckSnapshots(testutil.Value(d.Files.Readable(100))(t), "n2", []qemumigrate.Disk{
				{Volume: tt.volume, Storage: tt.to},
			})
			if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
				t.Errorf("got %v, want %q", err, tt.want)
			}
		})
	}
}

func TestEachVolumeFollowsTheStorageMap(t *testing.T) {
	n := agenttest.NewNode(t)
	for _, name := range []string{"one", "two", "three"} {
		n.Storage(name, "")
	}
	first, second, memory := n.Allocate("one", 100), n.Allocate("two", 100), n.Allocate("three", 100)
	n.Put(model.GuestConfigKey("n1", 100),
		"scsi0: "+first+"\nscsi1: "+second+"\n\n[saved]\nsnaptime: 1\nvmstate: "+memory+"\n")
	d := n.Member.MigrationSource
	check := func(when string) []qemumigrate.Disk {
		localDisks := testutil.Value(d.LocalDisksToMigrate(t.Context(), testutil.Value(d.Files.Readable(100))(t),
			qemuvm.Of(n.Member.Processes.Get(100)), testutil.Value(d.Storages.Cached())(t), "one:two,two:one"))(t)
		got := map[string]string{}
		for _, x := range localDisks {
			got[x.Volume] = x.Storage
		}
		if diff := cmp.Diff(map[string]string{first: "two", second: "one", memory: "three"}, got); diff != "" {
			t.Errorf("%s: %s", when, diff)
		}
		return localDisks
	}
	check("stopped")
	n.AddRunningVM(agenttest.RunningSpec(
		qemu.Disk{ID: "scsi0", Volume: first, Format: storage.Raw}, qemu.Disk{
			ID: "scsi1", Volume: second, Format: storage.Raw,
		}))
	if written := qemumigrate.MirroredDisks(check("running")); len(written) != 2 {
		t.Errorf("QEMU is to copy %+v", written)
	}
}
