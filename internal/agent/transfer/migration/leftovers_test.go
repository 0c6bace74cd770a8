package migration_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/agent/transfer/migration"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// These tests involve two kinds of records, with opposite purposes:
//
//   - A leftover is a volume that a migration may make redundant, such as the source's copy of a disk. The node lists
//     it as an entry in a local file, and Leftovers.Clear deletes the volume unless it is still needed.
//   - A left-behind volume stayed on a failed node when HA recovered its guest elsewhere. It has the only copy of its
//     data, so it must be kept. The store (the cluster's etcd) lists it under LeftBehindKey, or in the field "left" of
//     the record under FailoverKey.
//
// In a failover record, "to" is the guest's new node and "volumes" are its replicated disks. "settled" means that the
// failed node has returned and saved its copies of those disks under new names, so the old names need no protection.
//
// The node under test is n1, and "own" is a local storage.

func TestLeftoverIsKeptWhileItsGuestIsHereAndNamesIt(t *testing.T) {
	const volume = "own:100/vm-100-disk-0.raw"
	onN1, onN2 := model.GuestConfigKey("n1", 100), model.GuestConfigKey("n2", 100)
	migrationKey := model.IntentPrefix + "100" // exists while the guest is migrating
	for name, c := range map[string]struct {
		store                 map[string]string
		wantVolume, wantEntry bool // whether the volume and its leftover entry remain after Clear
	}{
		"the guest migrated here, or stayed": {
			map[string]string{onN1: "virtio0: " + volume + "\n"}, true, false,
		},
		"a snapshot has it": {
			map[string]string{onN1: "memory: 32\n\n[one]\nvirtio0: " + volume + "\n"}, true, false,
		},
		"the guest is elsewhere": {
			map[string]string{onN2: "virtio0: " + volume + "\n"}, false, false,
		},
		"the guest returned without it": {
			map[string]string{onN1: "virtio0: own:100/vm-100-disk-1.raw\n"}, false, false,
		},
		"the guest is gone": {nil, false, false},
		"another guest has it": {
			map[string]string{model.GuestConfigKey("n1", 101): "virtio0: " + volume + "\n"}, true, false,
		},
		"the guest failed over to a replica": {
			map[string]string{
				onN2: "memory: 32\n", model.FailoverKey(100, "n1"): `{"to":"n2","volumes":["` + volume + `"]}`,
			}, true, false,
		},
		"the guest failed over, and its old disks were saved under new names": {
			map[string]string{
				onN2:                         "memory: 32\n",
				model.FailoverKey(100, "n1"): `{"to":"n2","volumes":["` + volume + `"],"settled":true}`,
			}, false, false,
		},
		"the guest was recovered without it": {
			map[string]string{
				onN2:                         "memory: 32\n",
				model.FailoverKey(100, "n1"): `{"to":"n2","settled":true,"left":{"virtio1":"` + volume + `,size=1G"}}`,
			}, true, false,
		},
		"the guest left it behind and has no replicas": {
			map[string]string{
				onN2: "memory: 32\n", model.LeftBehindKey(100, "n1"): `{"virtio1":"` + volume + `,size=1G"}`,
			},
			true, false,
		},
		"the guest is migrating": {
			map[string]string{onN2: "memory: 32\n", migrationKey: `{"vmid":100,"source":"n2","target":"n1"}`},
			true, true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := agenttest.NewNode(t)
			file := filepath.Join(n.Storage("own", ""), "images", "100", "vm-100-disk-0.raw")
			testutil.Must(t, os.MkdirAll(filepath.Dir(file), 0o755))
			testutil.Must(t, os.WriteFile(file, make([]byte, 512), 0o600))
			for key, value := range c.store {
				n.Put(key, value)
			}
			l := n.Member.Leftovers
			testutil.Must(t, l.Add(100, volume))
			testutil.Must(t, l.Clear(t.Context(), 100, t.Logf))
			if _, err := os.Stat(file); (err == nil) != c.wantVolume {
				t.Errorf("stat of the volume: %v; want it to exist: %t", err, c.wantVolume)
			}
			if all, err := l.Volumes(100); err != nil || (len(all) > 0) != c.wantEntry {
				t.Errorf("the entries are %q, %v", all, err)
			}
		})
	}
}

func TestDiskChangeBeforeTheLockFailsTheMigration(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("own", "")
	d := n.Member.MigrationSource
	file := model.GuestConfigKey("n1", 100)
	n.Put(file, "virtio0: own:100/vm-100-disk-0.raw\n")
	f, err := d.Files.Readable(100)
	testutil.Must(t, err)
	set, err := d.Storages.Cached()
	testutil.Must(t, err)
	localDisks, err := d.LocalDisksToMigrate(t.Context(), f, nil, set, "")
	testutil.Must(t, err)
	n.Put(file, "virtio0: own:100/vm-100-disk-0.raw\n\n[one]\nvirtio0: own:100/vm-100-disk-0.raw\nsnaptime: 1\n")
	now, err := d.RecheckDisks(t.Context(), f, nil, "", localDisks)
	testutil.Must(t, err)
	// The recheck must see the new snapshot, or the guest would migrate to a replica that lacks it.
	if all, err := now.Config.Snapshots(); err != nil || len(all) != 1 {
		t.Errorf("a concurrently created snapshot is missing: %v, %v", all, err)
	}
	localDisks[0].Used += 1 << 20
	if _, err := d.RecheckDisks(t.Context(), f, nil, "", localDisks); err != nil {
		t.Errorf("a change of the disk's allocated size aborts the migration: %v", err)
	}
	n.Put(file, "virtio0: own:100/vm-100-disk-0.raw\nvirtio1: own:100/vm-100-disk-1.raw\n")
	_, err = d.RecheckDisks(t.Context(), f, nil, "", localDisks)
	testutil.WantError(t, err, model.ErrBusy, "the disks of guest 100 were modified concurrently; retry")
	n.Put(model.GuestConfigKey("n1", 101), "virtio0: own:100/vm-100-disk-0.raw\n")
	_, err = d.LocalDisksToMigrate(t.Context(), f, nil, set, "")
	testutil.WantError(t, err, model.ErrBusy, "cannot migrate guest 100 with own:100/vm-100-disk-0.raw, "+
		"which is also in use as virtio0 of guest 101 on n1; detach it from one of the guests first")
}

// withVolume returns a node with a volume of guest 100, which is on another node.
func withVolume(t *testing.T) (n *agenttest.Node, drv storage.Driver, volume string) {
	n = agenttest.NewNode(t)
	n.Storage("own", "")
	n.Put(model.GuestConfigKey("n2", 100), "memory: 32\n")
	return n, testutil.Value(n.Member.Storages.Driver("own"))(t), n.Allocate("own", 100)
}

func TestAVolumeThatWasWrittenAfterItsMigrationWasInterruptedIsKept(t *testing.T) {
	for _, interrupted := range []bool{false, true} {
		n, drv, _ := withVolume(t)
		l := n.Member.Leftovers
		for range 2 {
			testutil.Value(l.Create(t.Context(), 100, drv, "own", func(ctx context.Context) (storage.Volume, error) {
				return drv.Allocate(ctx, storage.Allocation{VMID: 100, Format: storage.Raw, Size: 1 << 20})
			}))(t)
		}
		// Backdate the file of entries, so that the volumes appear to have been written after the migration.
		recordedAt, want := time.Now().Add(-time.Hour), 1
		testutil.Must(t, os.Chtimes(filepath.Join(l.Dir, "100.json"), recordedAt, recordedAt))
		if interrupted { // a new Leftovers simulates a restart of the agent (the per-node daemon)
			l, want = migration.NewLeftovers(l.LeftoversDeps), 3
		}
		testutil.Must(t, l.Clear(t.Context(), 100, t.Logf))
		if got := n.Volumes("own"); len(got) != want {
			t.Errorf("interrupted %t: left over: %q", interrupted, got)
		}
	}
}

func TestNewVolumeIsDeletedIfAgentExitsBeforeRecordingIt(t *testing.T) {
	n, drv, other := withVolume(t)
	l := n.Member.Leftovers
	want := storage.Allocation{VMID: 100, Format: storage.Raw, Size: 1 << 20}
	_, err := l.Create(t.Context(), 100, drv, "own", func(ctx context.Context) (storage.Volume, error) {
		testutil.Value(drv.Allocate(ctx, want))(t)
		if err := l.Clear(t.Context(), 100, t.Logf); !errors.Is(err, storage.ErrInUse) {
			t.Errorf("the cleanup of an earlier attempt runs during this one: %v", err)
		}
		return storage.Volume{}, errors.New("killed")
	})
	if err == nil {
		t.Fatal("the error was lost")
	}
	testutil.Must(t, l.Clear(t.Context(), 100, t.Logf))
	if all := testutil.Value(drv.List(t.Context()))(t); len(all) != 1 || all[0].ID != other {
		t.Errorf("got %v, want only %s", all, other)
	}
}

func TestReattachedDiskIsDeletedOnSourceAfterMigration(t *testing.T) {
	n, drv, volume := withVolume(t)
	l, line := n.Member.Leftovers, `{"virtio1":"`+volume+`,size=1G"}`
	n.Put(model.LeftBehindKey(100, "n1"), line)
	n.Put(model.FailoverKey(100, "n1"), `{"to":"n2","settled":true,"left":`+line+`}`)
	testutil.Must(t, l.ForgetReattached(t.Context(), 100, []qemumigrate.Disk{{Volume: volume}}))
	testutil.Must(t, l.Add(100, volume))
	testutil.Must(t, l.Clear(t.Context(), 100, t.Logf))
	if all := testutil.Value(drv.List(t.Context()))(t); len(all) != 0 {
		t.Errorf("%v remain", all)
	}
}

func TestLeftBehindVolumesStayRecordedUntilObsolete(t *testing.T) {
	n, drv, volume := withVolume(t)
	onN1, onN2 := model.GuestConfigKey("n1", 100), model.GuestConfigKey("n2", 100)
	const cd = `"ide2":"gone:iso/x.iso,media=cdrom"`
	both, onlyCD := `{`+cd+`,"unused0":"`+volume+`"}`, `{`+cd+`}`
	checkPrune := func(what, want string) {
		t.Helper()
		n.Put(model.LeftBehindKey(100, "n1"), both)
		n.Member.Leftovers.PruneLeftBehind(t.Context())
		if got := n.Get(model.LeftBehindKey(100, "n1")); got != want {
			t.Errorf("%s: the record is %q, want %q", what, got, want)
		}
	}
	n.Put(onN2, "scsi0: "+volume+"\n")
	checkPrune("another node has a volume of that name", both)
	n.Delete(onN2)
	checkPrune("the guest is gone", "")
	n.Put(onN1, "memory: 32\n")
	checkPrune("the guest is back", both)
	n.Put(onN1, "scsi3: "+volume+"\n")
	checkPrune("an edit has attached it", onlyCD)
	n.Put(onN1, "memory: 32\n")
	testutil.Must(t, drv.Delete(t.Context(), volume))
	checkPrune("it was deleted", onlyCD)
}

// After a migration, the source's image equals the guest's disk at the switchover, so it can serve as a replica. A
// storage.Mark (snapshot name and ID) identifies that content. SetFinalMark records it as the switchover would, and
// Lineage reports whether a volume is a replica and which marks it has. Disk.Since is the snapshot of the last sync.
func TestOldImageBecomesReplicaOnMigrationNotFailover(t *testing.T) {
	for _, failedOver := range []bool{false, true} {
		n, drv, volume := withVolume(t)
		if failedOver {
			n.Put(model.FailoverKey(100, "n1"), `{"to":"n2","volumes":["`+volume+`"]}`)
		}
		l, entry := n.Member.Leftovers, volume+"@rep_100-0_1"
		finalMark := storage.Mark{Snapshot: "rep_100-0_2", ID: "B"}
		testutil.Must(t,
			n.Member.MigrationSource.RecordLeftovers(100, []qemumigrate.Disk{{Volume: volume, Since: "rep_100-0_1"}},
				false))
		l.SetFinalMark(entry, finalMark)
		testutil.Must(t, l.Clear(t.Context(), 100, t.Logf))
		got := testutil.Value(drv.(storage.Replicator).Lineage(t.Context(), volume))(t)
		if got.Replica == failedOver || got.Replica && (len(got.Marks) != 1 || got.Marks[0] != finalMark) {
			t.Errorf("failed over %v: %+v", failedOver, got)
		}
	}
}

func TestAVolumeThatReusesTheNameOfALeftoverIsKept(t *testing.T) {
	recordOnSource := func(x qemumigrate.Disk) func(*agenttest.Node) string {
		return func(n *agenttest.Node) string {
			x.Volume = n.Allocate("all", 100)
			testutil.Must(t, n.Member.MigrationSource.RecordLeftovers(100, []qemumigrate.Disk{x}, false))
			return x.Volume
		}
	}
	createOnTarget := func(n *agenttest.Node) string {
		drv := testutil.Value(n.Member.Storages.Driver("all"))(t)
		allocate := func(ctx context.Context) (storage.Volume, error) {
			return drv.Allocate(ctx, storage.Allocation{VMID: 100, Format: storage.Raw, Size: 1 << 20})
		}
		return testutil.Value(n.Member.Leftovers.Create(t.Context(), 100, drv, "all", allocate))(t).ID
	}
	for name, c := range map[string]struct {
		options string
		record  func(*agenttest.Node) string
	}{
		"shared TPM state": {"\tshared 1\n", recordOnSource(qemumigrate.Disk{TPMState: true})},
		"local TPM state":  {"", recordOnSource(qemumigrate.Disk{TPMState: true})},
		"source disk":      {"", recordOnSource(qemumigrate.Disk{})},
		"replicated disk":  {"", recordOnSource(qemumigrate.Disk{Since: "rep_100-0_1"})},
		"target disk":      {"", createOnTarget},
	} {
		for _, reused := range []bool{false, true} {
			n := agenttest.NewNode(t)
			dir := n.Storage("all", c.options)
			volume := c.record(n)
			if reused {
				testutil.Must(t, os.RemoveAll(filepath.Join(dir, "images", "100")))
				n.Allocate("all", 100)
			}
			testutil.Must(t, n.Member.Leftovers.Clear(t.Context(), 100, t.Logf))
			if got := n.Volumes("all"); slices.Contains(got, volume) != reused {
				t.Errorf("%s, reused %t: got %q", name, reused, got)
			}
		}
	}
}

// An entry ends in "=IDENTITY", which tells its volume from a later one of the same name. "@!tpm" marks a TPM state.
func TestSharedTPMStateRecordedWithoutIdentityIsKept(t *testing.T) {
	for _, entry := range []string{"@!tpm", "@!tpm="} { // the old format, and a failed lookup of the identity
		n := agenttest.NewNode(t)
		n.Storage("all", "\tshared 1\n")
		volume := n.Allocate("all", 100)
		testutil.Must(t, n.Member.Leftovers.Add(100, volume+entry))
		testutil.Must(t, n.Member.Leftovers.Clear(t.Context(), 100, t.Logf))
		if got := n.Volumes("all"); !slices.Contains(got, volume) {
			t.Errorf("%s: got %q", entry, got)
		}
	}
}

func TestALocalVolumeIsKeptIfTheLookupOfItsIdentityFailed(t *testing.T) {
	const volume = "own:100/vm-100-disk-0.raw"
	n := agenttest.NewNode(t)
	n.Storage("own", "")
	// The volume does not exist yet, so the lookup fails.
	testutil.Must(t, n.Member.MigrationSource.RecordLeftovers(100, []qemumigrate.Disk{{Volume: volume}}, false))
	n.Allocate("own", 100)
	log := ""
	logf := func(format string, args ...any) { log += fmt.Sprintf(format, args...) }
	testutil.Must(t, n.Member.Leftovers.Clear(t.Context(), 100, logf))
	if got := n.Volumes("own"); !slices.Contains(got, volume) || !strings.Contains(log, "sauh storage free "+volume) {
		t.Errorf("got %q and the log %q", got, log)
	}
}

// withReplica is like withVolume, but the volume is a replica at the snapshot disk.Since.
func withReplica(t *testing.T) (n *agenttest.Node, drv storage.Driver, disk qemumigrate.Disk) {
	n, drv, volume := withVolume(t)
	l, finalMark := n.Member.Leftovers, storage.Mark{Snapshot: "rep_100-0_2", ID: "B"}
	testutil.Must(t, n.Member.MigrationSource.RecordLeftovers(100,
		[]qemumigrate.Disk{{Volume: volume, Since: "rep_100-0_1"}}, false))
	l.SetFinalMark(volume+"@rep_100-0_1", finalMark)
	testutil.Must(t, l.Clear(t.Context(), 100, t.Logf))
	return n, drv, qemumigrate.Disk{Volume: volume, Since: finalMark.Snapshot}
}

func TestAVolumeThatReusesTheNameOfAPromotedReplicaIsKept(t *testing.T) {
	n, drv, disk := withReplica(t)
	testutil.Value(n.Member.MigrationTarget.AdoptReplica(t.Context(), 100, disk))(t)
	testutil.Must(t, drv.Delete(t.Context(), disk.Volume))
	if reused := n.Allocate("own", 100); reused != disk.Volume {
		t.Fatalf("the new volume is %s, want %s", reused, disk.Volume)
	}
	testutil.Must(t, n.Member.Leftovers.Clear(t.Context(), 100, t.Logf))
	if got := n.Volumes("own"); !slices.Contains(got, disk.Volume) {
		t.Errorf("got %q", got)
	}
}

func TestAReplicaWithTheNameOfALeftoverIsKeptWithoutAWarning(t *testing.T) {
	n, _, disk := withReplica(t)
	testutil.Must(t, n.Member.Leftovers.Add(100, disk.Volume+"@=another"))
	logf := func(format string, args ...any) { t.Errorf("logged: "+format, args...) }
	testutil.Must(t, n.Member.Leftovers.Clear(t.Context(), 100, logf))
	if got := n.Volumes("own"); !slices.Contains(got, disk.Volume) {
		t.Errorf("got %q", got)
	}
}
