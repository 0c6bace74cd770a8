package migration_test

import (
	"bytes"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/agent/transfer/migration"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/cloudinit"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

// The node acts as both sides of the migration, one after the other.
func TestLiveMigrationCopiesTheCloudInitContent(t *testing.T) {
	agenttest.RequireQEMUImg(t)
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	n.Storage("own", "")
	const volume = "own:100/vm-100-cloudinit.qcow2"
	drv := testutil.Value(n.Member.Storages.Driver("own"))(t)
	write := func(id, text string) {
		t.Helper()
		image, err := drv.Attach(t.Context(), id)
		testutil.Must(t, err)
		testutil.Must(t,
			qemu.WriteImage(t.Context(), image.Path, image.Format, []byte(text), filepath.Join(t.TempDir(), "passing")))
	}
	testutil.Value(drv.Allocate(t.Context(), qemuvm.CloudInitVolume(100, storage.QCOW2)))(t)
	userData := string(bytes.Repeat([]byte("user: ann\n"), 3000))
	write(volume, userData)
	file := "ciuser: bob\nscsi0: nas:100/vm-100-disk-0.raw\nscsi9: " + volume + ",media=cdrom\n\n[one]\nscsi9: " +
		volume + ",media=cdrom\nsnaptime: 1\n"
	n.Put(model.GuestConfigKey("n1", 100), file)
	n.AddRunningVM(agenttest.RunningSpec(
		qemu.Disk{ID: "scsi0", Volume: "nas:100/vm-100-disk-0.raw", Format: storage.Raw},
		qemu.Disk{ID: "scsi9", Volume: volume, Format: storage.QCOW2, CDROM: true, ReadOnly: true},
	))
	d := n.Member.MigrationSource
	f := testutil.Value(d.Files.Readable(100))(t)
	set := testutil.Value(d.Storages.Cached())(t)
	localDisks, err := d.LocalDisksToMigrate(t.Context(), f, qemuvm.Of(n.Member.Processes.Get(100)), set, "")
	testutil.Must(t, err)
	want := []qemumigrate.Disk{
		{
			Node: localDisks[0].Node, Volume: volume, Storage: "own", Format: "qcow2", Size: cloudinit.DriveSize,
			ReadOnly: true,
		},
	}
	if diff := cmp.Diff(want, localDisks); diff != "" || len(qemumigrate.MirroredDisks(localDisks)) > 0 {
		t.Fatal(diff)
	}
	content, err := d.Runtime.ReadMedia(t.Context(), 100, localDisks, set)
	testutil.Must(t, err)

	n.Delete(model.GuestConfigKey("n1", 100))
	n.Put(model.GuestConfigKey("n2", 100), file)
	a := n.Member.MigrationTarget
	for range 2 { // an earlier attempt may have left something
		write(volume, userData+userData)
		created, err := a.Allocate(t.Context(), 100, localDisks, content)
		testutil.Must(t, err)
		if created[volume] != volume {
			t.Errorf("the volume was renamed to %s", created[volume])
		}
		if got := testutil.Value(d.Runtime.ReadMedia(t.Context(), 100, localDisks, set))(t)[volume]; string(got) !=
			userData {
			t.Errorf("the drive has %d bytes, and had %d", len(got), len(userData))
		}
	}
	testutil.Must(t, a.Leftovers.Clear(t.Context(), 100, t.Logf))
	if left := n.Volumes("own"); len(left) > 0 {
		t.Errorf("the guest did not arrive, and %q are left", left)
	}
}

func TestTPMStateAlwaysGetsANewVolume(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	volume := n.Allocate("nas", 100)
	file := "memory: 32\ntpmstate0: " + volume + ",version=v2.0\n"
	n.Put(model.GuestConfigKey("n1", 100), file)
	n.AddRunningVM(agenttest.RunningSpec(qemu.Disk{ID: "tpmstate0", Volume: volume, Format: storage.Raw, TPM: "v2.0"}))
	d, a := n.Member.MigrationSource, n.Member.MigrationTarget
	set := testutil.Value(d.Storages.Cached())(t)
	localDisks, err := d.LocalDisksToMigrate(t.Context(), testutil.Value(d.Files.Readable(100))(t),
		qemuvm.Of(n.Member.Processes.Get(100)), set, "")
	testutil.Must(t, err)
	want := []qemumigrate.Disk{
		{
			Node: localDisks[0].Node, Volume: volume, Storage: "nas", Format: "raw", Size: qemu.TPMStateSize,
			TPMState: true,
		},
	}
	if diff := cmp.Diff(want, localDisks); diff != "" || len(qemumigrate.MirroredDisks(localDisks)) > 0 {
		t.Fatal(diff)
	}

	created, err := a.Allocate(t.Context(), 100, localDisks, nil)
	testutil.Must(t, err)
	if created[volume] == "" || created[volume] == volume {
		t.Fatalf("two TPMs write %s", volume)
	}
	testutil.Must(t, a.Leftovers.Clear(t.Context(), 100, t.Logf))
	if diff := cmp.Diff([]string{volume}, n.Volumes("nas")); diff != "" {
		t.Errorf("the guest did not arrive: %s", diff)
	}

	created, err = a.Allocate(t.Context(), 100, localDisks, nil)
	testutil.Must(t, err)
	testutil.Must(t, d.RecordLeftovers(100, localDisks, false))
	n.Delete(model.GuestConfigKey("n1", 100))
	n.Put(model.GuestConfigKey("n2", 100), string(pveconf.RenameVolumes([]byte(file), created)))
	testutil.Must(t, a.Leftovers.Clear(t.Context(), 100, t.Logf))
	if diff := cmp.Diff([]string{created[volume]}, n.Volumes("nas")); diff != "" {
		t.Errorf("the guest is elsewhere: %s", diff)
	}
}

func TestTPMSnapshotsPreventLiveMigration(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	const state = "tpmstate0: nas:100/vm-100-disk-1.raw,version=v2.0\n"
	n.Put(model.GuestConfigKey("n1", 100), state+"\n[one]\nsnaptime: 1\n"+state)
	n.AddRunningVM(agenttest.RunningSpec(qemu.Disk{
		ID: "tpmstate0", Volume: "nas:100/vm-100-disk-1.raw", Format: storage.Raw, TPM: "v2.0",
	}))
	d := n.Member.MigrationSource
	_, err := d.LocalDisksToMigrate(t.Context(), testutil.Value(d.Files.Readable(100))(t),
		qemuvm.Of(n.Member.Processes.Get(100)), testutil.Value(d.Storages.Cached())(t), "")
	testutil.WantError(t, err, model.ErrBusy, "cannot migrate guest 100 online: live migration replaces its TPM "+
		"state volume, which its snapshots depend on; delete the snapshots, or shut down the guest and migrate it "+
		"offline")
}

func TestUnusedLocalVolumesMigrateWithTheGuest(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	n.Storage("own", "")
	disk, unused := n.Allocate("own", 100), n.Allocate("own", 100)
	shared := "scsi0: nas:100/vm-100-disk-0.raw\nunused0: " + unused +
		"\nunused1: nas:100/vm-100-disk-1.raw\nunused2: " + n.Allocate("own", 101) + "\n"
	d := n.Member.MigrationSource
	disksToMigrate := func(file string) []qemumigrate.Disk {
		t.Helper()
		n.Put(model.GuestConfigKey("n1", 100), file)
		return testutil.Value(d.LocalDisksToMigrate(t.Context(), testutil.Value(d.Files.Readable(100))(t),
			qemuvm.Of(n.Member.Processes.Get(100)), testutil.Value(d.Storages.Cached())(t), ""))(t)
	}
	idle := qemumigrate.Disk{Volume: unused, Storage: "own", Format: "raw", Unused: true}
	if diff := cmp.Diff([]qemumigrate.Disk{{Volume: disk, Storage: "own", Format: "raw"}, idle},
		disksToMigrate("scsi1: "+disk+"\n"+shared)); diff != "" {
		t.Errorf("for a stopped guest: %s", diff)
	}
	if got := disksToMigrate(shared); got != nil {
		t.Errorf("got %+v, want no disks to migrate", got)
	}
	n.AddRunningVM(agenttest.RunningSpec(qemu.Disk{ID: "scsi1", Volume: disk, Format: storage.Raw}))
	if got := disksToMigrate("scsi1: " + disk + "\n" + shared); len(got) != 2 ||
		len(qemumigrate.MirroredDisks(got)) != 1 || got[1] != idle {
		t.Errorf("for a running guest: %+v", got)
	}
}

func TestOfflineCopyNeedsAStorageOfTheSameType(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(state.StorageCfgKey, "lvm: thick\n\tvgname a\n\tcontent images\n\nlvmthin: thin\n\tvgname b\n\tthinpool p\n"+
		"\tcontent images\n\nzfspool: tank\n\tpool tank\n\tcontent images\n\n"+
		"dir: own\n\tpath /own\n\tcontent images\n\ndir: more\n\tpath /more\n\tcontent images\n")
	d := n.Member.MigrationSource
	moves := func(key, from, to string) error {
		n.Put(model.GuestConfigKey("n1", 100), "scsi1: "+to+":vm-100-disk-1\n"+key+": "+from+":vm-100-disk-0\n")
		_, err := d.LocalDisksToMigrate(t.Context(), testutil.Value(d.Files.Readable(100))(t), nil,
			testutil.Value(d.Storages.Cached())(t), to)
		return err
	}
	for _, pair := range [][2]string{{"thick", "thin"}, {"thin", "thick"}, {"own", "more"}, {"tank", "tank"}} {
		testutil.Must(t, moves("scsi0", pair[0], pair[1]))
	}
	for _, pair := range [][2]string{{"thick", "own"}, {"own", "thin"}, {"tank", "own"}, {"thin", "tank"}} {
		testutil.WantError(t, moves("scsi0", pair[0], pair[1]), model.ErrInvalid,
			"targetstorage: scsi0 ("+pair[0]+":vm-100-disk-0) cannot be migrated to storage '"+pair[1]+
				"', which is of a different type; move it to a storage of that type first with "+
				"`sauh vm disk move 100 scsi0`")
	}
	testutil.WantError(t, moves("unused0", "thin", "own"), model.ErrInvalid, "targetstorage: "+
		"unused0 (thin:vm-100-disk-0) cannot be migrated to storage 'own', which is of a different type; "+
		"delete it first with `sauh vm set 100 --delete unused0`, or attach it and move it")
}

func TestCloneMigratesBeforeItsFirstStart(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("own", "")
	d := n.Member.MigrationSource
	d.Liveness = agenttest.AllOnline{}
	const volume = "own:100/vm-100-cloudinit.raw"
	routeTo(n, d.Peers, "n9", func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		if strings.HasSuffix(r.URL.Path, migration.VolumePath) {
			_, _ = w.Write(state.MustJSON(peer.Response[string]{Data: volume}))
			return
		}
		_, _ = w.Write([]byte("{}"))
	})
	n.Put(model.LivePrefix+"n1", "{}")
	n.Put(model.LivePrefix+"n9", "{}")
	const file = "ide2: " + volume + ",media=cdrom\n"
	n.Put(model.GuestConfigKey("n1", 100), file)
	n.Sync()
	testutil.Must(t, n.Run(d.Migrate(t.Context(), 100, api.MigrateRequest{Target: "n9"})))
	if got := n.Get(model.GuestConfigKey("n9", 100)); got != file {
		t.Errorf("the configuration on the target is %q", got)
	}
}

func TestPendingLocalDiskIsNotLeftBehind(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Storage("own", "")
	const shared = "scsi0: nas:100/vm-100-disk-0.raw"
	waits := n.Allocate("own", 100)
	n.Put(model.GuestConfigKey("n1", 100),
		shared+"\n\n[PENDING]\nsata1: "+waits+"\nide2: own:100/vm-100-cloudinit.qcow2,media=cdrom\n")
	n.Sync()
	d := n.Member.MigrationSource
	disksToMigrate := func() ([]qemumigrate.Disk, error) {
		return d.LocalDisksToMigrate(t.Context(), testutil.Value(d.Files.Readable(100))(t),
			qemuvm.Of(n.Member.Processes.Get(100)), testutil.Value(d.Storages.Cached())(t), "")
	}
	if diff := cmp.Diff([]qemumigrate.Disk{{Volume: waits, Storage: "own", Format: "raw"}},
		testutil.Value(disksToMigrate())(t)); diff != "" {
		t.Errorf("for a stopped guest: %s", diff)
	}
	const reason = "sata1 is on storage own, which is not shared"
	if seen := hacontrol.Guests(n.Member.Cache.Snapshot(), n.ClusterRecords(), "n1")[0]; seen.Local != reason ||
		len(seen.Storages) != 1 {
		t.Errorf("HA sees %+v", seen)
	}
	n.AddRunningVM(agenttest.RunningSpec(qemu.Disk{
		ID: "scsi0", Volume: "nas:100/vm-100-disk-0.raw", Format: storage.Raw,
	}))
	_, err := disksToMigrate()
	testutil.WantError(t, err, model.ErrBusy, "cannot migrate guest 100: sata1 ("+waits+
		") is on a storage that is not shared: it is a pending change; stop and start the guest first")
}

// The source fails during a migration, and the guest starts on a third node that has its other disks.
func TestUnusedVolumeIsDeletedOnlyAfterItWasMigrated(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("own", "")
	unused := n.Allocate("own", 100)
	n.Put(model.GuestConfigKey("n3", 100), "unused0: "+unused+"\n")
	d, localDisks := n.Member.MigrationSource, []qemumigrate.Disk{
		{Volume: unused, Storage: "own", Format: "raw", Unused: true},
	}
	testutil.Must(t, d.RecordLeftovers(100, localDisks, false))
	testutil.Must(t, d.Leftovers.Clear(t.Context(), 100, t.Logf))
	if got := n.Volumes("own"); len(got) != 1 {
		t.Errorf("before the migration, the volumes are %q", got)
	}
	testutil.Must(t, d.RecordLeftovers(100, localDisks, true))
	testutil.Must(t, d.Leftovers.Clear(t.Context(), 100, t.Logf))
	if got := n.Volumes("own"); len(got) != 0 {
		t.Errorf("after the migration, the volumes are %q", got)
	}
}

func TestErrorNamesTheCDThatPreventsMigration(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	n.Storage("own", "")
	d := n.Member.MigrationSource
	moves := func(file string) error {
		t.Helper()
		n.Put(model.GuestConfigKey("n1", 100), file)
		_, err := d.LocalDisksToMigrate(t.Context(), testutil.Value(d.Files.Readable(100))(t),
			qemuvm.Of(n.Member.Processes.Get(100)), testutil.Value(d.Storages.Cached())(t), "")
		return err
	}
	const inDrive = "ide2: own:iso/a.iso,media=cdrom\n"
	const wantErr = "cannot migrate guest 100 with CD image own:iso/a.iso, which is on a storage that is not shared; " +
		"eject it with `sauh vm set 100 --set ide2=none,media=cdrom`"
	testutil.Must(t, moves("ide2: nas:iso/a.iso,media=cdrom\n"))
	testutil.Must(t, moves("\n[one]\nsnaptime: 1\n"+inDrive)) // it may be missing after a rollback on the target
	testutil.WantError(t, moves(inDrive), model.ErrBusy, wantErr)
	n.AddRunningVM(agenttest.RunningSpec(qemu.Disk{
		ID: "ide2", Volume: "own:iso/a.iso", Format: storage.Raw, CDROM: true, ReadOnly: true,
	}))
	testutil.WantError(t, moves(inDrive), model.ErrBusy, wantErr)
}

func TestLargerTargetVolumeIsLimitedToTheDiskSize(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("own", "")
	volume := n.Allocate("own", 100)
	set := testutil.Value(n.Member.Storages.Cached())(t)
	disk := qemu.Disk{ID: "virtio0", Volume: volume, Format: storage.Raw}
	length := testutil.Value(migration.VolumeSize(t.Context(), disk, set))(t)
	for oldSize, want := range map[int64]int64{length: 0, length - 512: length - 512} {
		s := qemu.Spec{Disks: []qemu.Disk{disk}}
		r := qemumigrate.StartRequest{
			Volumes: map[string]string{"other:a": volume},
			Disks:   []qemumigrate.Disk{{Volume: "other:a", Size: oldSize}},
		}
		testutil.Must(t, migration.LimitDiskSizes(t.Context(), s, r, set))
		if got := s.Disks[0].Bytes; got != want {
			t.Errorf("on a volume of %d bytes, a guest that had %d sees %d, want %d", length, oldSize, got, want)
		}
	}
}
