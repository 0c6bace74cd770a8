package restore_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/archive"
	"sauh.dev/sauh/internal/backup/backuptest"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

const diskSize = 1 << 20

// oneDisk is the configuration of a backup with the image drive-scsi0.
const oneDisk = "name: saved\nscsi0: nas:100/vm-100-disk-0.raw,size=1M\n#qmdump#map:scsi0:drive-scsi0:nas:raw:\n"

// vmNode is a node with the storages nas, for disks, and dumps.
type vmNode struct {
	*agenttest.Node
	t          *testing.T
	nas, dumps string
	backups    int
}

func newVMNode(t *testing.T) *vmNode {
	t.Helper()
	agenttest.RequireQEMUImg(t)
	n := &vmNode{Node: agenttest.NewNode(t), t: t}
	n.dumps = n.StorageFor("dumps", "backup,iso")
	n.nas = n.Storage("nas", "")
	return n
}

func content(device string) *backuptest.Image {
	return backuptest.NewImage(diskSize).Fill(uint64(len(device)), 4096, 200_000)
}

// save writes an archive of guest 100, and returns its volume ID.
func (n *vmNode) save(conf string, devices ...string) string {
	n.t.Helper()
	images := map[string]*backuptest.Image{}
	for _, device := range devices {
		images[device] = content(device)
	}
	n.backups++
	src := backuptest.VM(100, n.backups, images)
	src.Files[backup.VMConfig] = []byte(conf)
	target, err := archive.Open(filepath.Join(n.dumps, "dump"))
	testutil.Must(n.t, err)
	result, err := target.Write(n.t.Context(), src, backup.WriteOptions{})
	testutil.Must(n.t, errors.Join(err, target.Close()))
	return "dumps:" + result.Info.Name
}

func (n *vmNode) fileOf(volid string) string {
	return filepath.Join(n.dumps, "dump", filepath.Base(volid))
}

// wait returns the log and the error of a task.
func (n *vmNode) wait(upid string, err error) (string, error) {
	n.t.Helper()
	if err != nil {
		return "", err
	}
	err = n.Run(upid, nil)
	n.Sync()
	lines, _, _ := n.Agent.Tasks.TaskLog(n.t.Context(), upid, 0, 0)
	var log strings.Builder
	for _, l := range lines {
		log.WriteString(l.T + "\n")
	}
	return log.String(), err
}

func (n *vmNode) restore(r api.GuestRestoreRequest) (log string, err error) {
	n.t.Helper()
	r.Kind = model.VM
	return n.wait(n.Member.Restores.RestoreBackup(n.t.Context(), r))
}

// wantDisk compares a raw volume of nas with the image of a device.
func (n *vmNode) wantDisk(name, device string) {
	n.t.Helper()
	got, err := os.ReadFile(filepath.Join(n.nas, "images", name))
	testutil.Must(n.t, err)
	want := make([]byte, diskSize)
	_, _ = content(device).ReadAt(want, 0)
	if !bytes.HasPrefix(got, want) {
		n.t.Errorf("%s does not have the content of %s", name, device)
	}
}

// state is everything that a failed restore must leave as it was.
func (n *vmNode) state() []string {
	n.Sync()
	records, _ := filepath.Glob(filepath.Join(n.Member.Restores.Dir, "*"))
	all := append(n.Volumes("nas"), records...)
	for _, id := range []model.VMID{100, 200} {
		all = append(all, n.Get(model.GuestConfigKey("n1", id)), n.Get(model.VMIDPrefix+id.String()),
			n.Get(state.GuestFirewallKey(id)))
	}
	return all
}

// engine is a backup engine whose Restore calls a hook instead of writing data.
type engine struct {
	backup.Engine
	restore func(ctx context.Context) error
}

func (e engine) Restore(ctx context.Context, _ backup.Location, _ string, _ backup.RestoreRequest) error {
	return e.restore(ctx)
}

func (n *vmNode) onRestore(f func(ctx context.Context) error) {
	n.Member.Restores.Engine = engine{n.Member.BackupEngine, f}
}

func wantText(t *testing.T, got string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(got, part) {
			t.Errorf("%q is missing in:\n%s", part, got)
		}
	}
}

func wantError(t *testing.T, err error, part string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), part) {
		t.Errorf("got %v, want an error with %q", err, part)
	}
}

func TestAProxmoxVEArchiveIsRestoredToAnotherStorage(t *testing.T) {
	n := newVMNode(t)
	const genID = "5d1b0d0c-7a0e-4d43-9c57-3e1a2f0c9b11"
	volid := n.save(`#web server
bios: ovmf
boot: order=scsi0;scsi1;ide2
efidisk0: local-lvm:vm-100-disk-0,efitype=4m,size=4M
ide0: local-lvm:vm-100-cloudinit,media=cdrom
ide2: local:iso/debian.iso,media=cdrom,size=600M
meta: creation-qemu=8.1.5,ctime=1700000000
net0: virtio=BC:24:11:00:00:01,bridge=vmbr0
parent: before
scsi0: local-lvm:base-90-disk-0/vm-100-disk-1,discard=on,size=1M
scsi1: local-lvm:vm-100-disk-2,backup=0,size=8G
tpmstate0: local-lvm:vm-100-disk-3,size=4M,version=v2.0
unused0: local-lvm:vm-100-disk-4
vmgenid: `+genID+`

[before]
args: -x
#qmdump#map:efidisk0:drive-efidisk0:local-lvm:raw:
#qmdump#map:scsi0:drive-scsi0:local-lvm:raw:
#qmdump#map:tpmstate0:drive-tpmstate0-backup:local-lvm:raw:
`, "drive-efidisk0", "drive-scsi0", "drive-tpmstate0-backup")
	r := api.GuestRestoreRequest{VMID: 200, Archive: volid, Params: map[string]string{"memory": "128"}}
	_, err := n.restore(r)
	wantError(t, err, "storage 'local-lvm' does not exist; choose a storage with --storage")

	var authorized api.RestorePlan
	r.Storage, r.Authorize = "nas", func(_ context.Context, p api.RestorePlan) error { authorized = p; return nil }
	log, err := n.restore(r)
	testutil.Must(t, err)
	wantText(t, log, "WARN: ide2: local:iso/debian.iso does not exist",
		"NOTE: scsi1 (local-lvm:vm-100-disk-2) is not in the backup")
	got := n.GuestConfig(200)
	if id := got["vmgenid"]; id == genID || id != authorized.Values["vmgenid"] {
		t.Errorf("vmgenid is %q, want the new one that was authorized", id)
	}
	delete(got, "vmgenid")
	want := map[string]string{
		"description": "web server\nscsi1: local-lvm:vm-100-disk-2,backup=0,size=8G",
		"bios":        "ovmf", "boot": "order=scsi0;ide2", "cpu": "kvm64", "memory": "128",
		"efidisk0":  "nas:200/vm-200-disk-0.raw,efitype=4m,size=1M",
		"ide0":      "nas:200/vm-200-cloudinit.raw,media=cdrom",
		"ide2":      "none,media=cdrom",
		"meta":      "creation-qemu=8.1.5,ctime=1700000000",
		"net0":      "virtio=BC:24:11:00:00:01,bridge=vmbr0",
		"scsi0":     "nas:200/vm-200-disk-1.raw,discard=on,size=1M",
		"tpmstate0": "nas:200/vm-200-disk-2.raw,size=4M,version=v2.0",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	wantText(t, authorized.Values["scsi0"]+" "+authorized.Values["ide0"], "nas:1,", "nas:cloudinit,")
	wantText(t, n.Get(state.GuestFirewallKey(200)), "enable: 1")
	n.wantDisk("200/vm-200-disk-0.raw", "drive-efidisk0")
	n.wantDisk("200/vm-200-disk-1.raw", "drive-scsi0")
	n.wantDisk("200/vm-200-disk-2.raw", "drive-tpmstate0-backup")
}

func TestRestoreWarnsOfDuplicateMACUnlessUniqueIsSet(t *testing.T) {
	n := newVMNode(t)
	const identity = "net0: virtio=BC:24:11:00:00:01,bridge=vmbr0\nsmbios1: uuid=5d1b0d0c-7a0e-4d43-9c57-3e1a2f0c9b11\n"
	volid := n.save(identity)
	for _, tc := range []struct {
		id           model.VMID
		unique, warn bool
	}{{100, false, false}, {101, false, true}, {102, true, false}} {
		log, err := n.restore(api.GuestRestoreRequest{VMID: tc.id, Archive: volid, Unique: tc.unique})
		testutil.Must(t, err)
		conf := n.GuestConfig(tc.id)
		if strings.Contains(log, "WARN: net0: guest 100 has the same MAC address") != tc.warn ||
			strings.Contains(identity, conf["net0"]) == tc.unique ||
			strings.Contains(identity, conf["smbios1"]) == tc.unique {
			t.Errorf("%+v: got %v and the log\n%s", tc, conf, log)
		}
	}
}

func TestRestoreWarnsOfDuplicateIPAddressAndName(t *testing.T) {
	n := newVMNode(t)
	volid := n.save("name: web\nnet0: virtio=BC:24:11:00:00:01,bridge=vmbr0\nipconfig0: ip=10.0.0.7/24\n")
	log := testutil.Value(n.restore(api.GuestRestoreRequest{VMID: 100, Archive: volid}))(t)
	if strings.Contains(log, "same IP") {
		t.Errorf("the only guest conflicts:\n%s", log)
	}
	log = testutil.Value(n.restore(api.GuestRestoreRequest{VMID: 101, Archive: volid, Unique: true}))(t)
	wantText(t, log, "WARN: guest 100 has the same IP address 10.0.0.7 on vmbr0", "such as web-restored")
}

func TestAReplacedGuestKeepsOnlyTheDisksThatTheBackupLacks(t *testing.T) {
	n := newVMNode(t)
	testutil.Must(t, n.Create(100, "scsi0", "nas:0.001,format=qcow2", "scsi1", "nas:0.001,format=qcow2",
		"ide2", "nas:cloudinit"))
	testutil.Must(t, n.Member.DiskOps.Snapshot(t.Context(), 100, disks.SnapshotRequest{Name: "one"}, t.Logf))
	n.Put(model.ReplicationPrefix+"100-0", `{"sync":1}`)
	n.Put(model.ReplicationPrefix+"1000-0", `{"sync":1}`)
	r := api.GuestRestoreRequest{VMID: 100, Archive: n.save(oneDisk, "drive-scsi0")}
	_, err := n.restore(r)
	wantError(t, err, "replace it with --force")

	r.Force = true
	_, err = n.restore(r)
	testutil.Must(t, err)
	const kept, restored = "nas:100/vm-100-disk-1.qcow2", "nas:100/vm-100-disk-2.raw"
	want := "name: saved\nscsi0: " + restored + ",size=1M\ncpu: kvm64\nunused0: " + kept + "\n"
	got := append([]string{n.Get(model.GuestConfigKey("n1", 100))}, n.Volumes("nas")...)
	if diff := cmp.Diff([]string{want, kept, restored}, got); diff != "" {
		t.Error(diff)
	}
	n.wantDisk("100/vm-100-disk-2.raw", "drive-scsi0")
	drv, err := n.Member.Storages.Driver("nas")
	testutil.Must(t, err)
	if left, err := drv.(storage.Snapshotter).Snapshots(t.Context(), kept); err != nil || len(left) > 0 {
		t.Errorf("the unused volume has the snapshots %v: %v", left, err)
	}
	if n.Get(model.ReplicationPrefix+"100-0") != "" || n.Get(model.ReplicationPrefix+"1000-0") == "" {
		t.Error("want the replication state of guest 100 deleted, and no other")
	}
}

func TestARestoredTemplateCannotBeReplacedWhileItHasLinkedClones(t *testing.T) {
	testutil.NeedRoot(t)
	n := newVMNode(t)
	volid := n.save("template: 1\n"+oneDisk, "drive-scsi0")
	r := api.GuestRestoreRequest{VMID: 100, Archive: volid, Force: true, Start: true}
	_, err := n.restore(r)
	wantError(t, err, "backup of a template")
	r.Start = false
	_, err = n.restore(r)
	testutil.Must(t, err)
	wantText(t, n.GuestConfig(100)["scsi0"], "nas:100/base-100-disk-0.raw")
	testutil.Must(t, n.Member.DiskOps.Clone(t.Context(), 100, disks.CloneRequest{NewID: 101}, t.Logf))
	n.Sync()
	_, err = n.restore(r)
	wantError(t, err, "restore to another ID")
}

func TestGuestsThatMustNotBeReplacedAreRefused(t *testing.T) {
	n := newVMNode(t)
	volid := n.save(oneDisk, "drive-scsi0")
	n.Put(model.GuestConfigKey("n1", 101), "protection: 1\n")
	n.Put(model.GuestConfigKey("n1", 102), "lock: backup\n")
	n.Put(model.GuestConfigKey("n1", 103), "name: running\n")
	n.AddRunning(103)
	n.Put(model.GuestConfigKey("n2", 104), "name: elsewhere\n")
	n.Put(model.VMIDPrefix+"105", string(model.CT.VMIDRecord("n1")))
	n.Put(model.CT.ConfigKey("n1", 105), "hostname: container\n")
	n.Put(model.GuestConfigKey("n1", 106), "name: recovered\n")
	n.Put(model.FailoverKey(106, "n2"), `{"to":"n1"}`)
	for id, want := range map[model.VMID]string{
		101: "protection mode enabled", 102: "VM is locked (backup)", 103: "VM is running",
		104: "already exists on node 'n2'", 105: "CT 105 already exists", 106: "failover is not complete",
	} {
		_, err := n.restore(api.GuestRestoreRequest{VMID: id, Archive: volid, Force: true})
		wantError(t, err, want)
	}
}

func TestARestoreLeavesAnHAResourceRecoverable(t *testing.T) {
	n := newVMNode(t)
	n.Storage("share", "\tshared 1\n")
	n.Put(model.NodePrefix+"n2", `{"name":"n2","id":2}`)
	n.Put(model.GuestConfigKey("n1", 100), "scsi0: "+n.Allocate("share", 100)+"\n")
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate stopped\n")
	r := api.GuestRestoreRequest{VMID: 100, Archive: n.save(oneDisk, "drive-scsi0"), Force: true}
	_, err := n.restore(r)
	wantError(t, err, "HA could no longer recover vm:100: scsi0 is on storage nas")
	r.Storage = "share"
	_, err = n.restore(r)
	testutil.Must(t, err)
}

func TestInconsistentBackupsAndRequestsAreRefused(t *testing.T) {
	n := newVMNode(t)
	before := n.state()
	for _, tc := range []struct {
		conf, want string
		r          api.GuestRestoreRequest
	}{
		{conf: oneDisk + "#qmdump#map:scsi1:drive-scsi1:nas:raw:\n", want: "does not contain data for drive"},
		{conf: oneDisk + "#qmdump#map:scsi0:drive-scsi0:nas:raw:\n", want: "twice"},
		{conf: "#qmdump#map:args:drive-scsi0:nas:raw:\n", want: "not a disk"},
		{conf: oneDisk + "cores: many\n", want: "override the option"},
		{
			oneDisk, "conflicts with option 'archive'",
			api.GuestRestoreRequest{Params: map[string]string{"scsi1": "nas:1"}},
		},
		{oneDisk, "does not allow content type images", api.GuestRestoreRequest{Storage: "dumps"}},
		{oneDisk, "no other node could start", api.GuestRestoreRequest{HAManaged: true}},
		{oneDisk, "nowhere", api.GuestRestoreRequest{Pool: "nowhere"}},
		{oneDisk, "denied", api.GuestRestoreRequest{
			Authorize: func(context.Context, api.RestorePlan) error { return errors.New("denied") },
		}},
	} {
		tc.r.VMID, tc.r.Archive = 200, n.save(tc.conf, "drive-scsi0")
		_, err := n.restore(tc.r)
		wantError(t, err, tc.want)
	}
	if diff := cmp.Diff(before, n.state()); diff != "" {
		t.Error(diff)
	}
}

func TestAFailedRestoreChangesNothing(t *testing.T) {
	n := newVMNode(t)
	testutil.Must(t, n.Create(100, "scsi0", "nas:0.001"))
	volid := n.save(oneDisk, "drive-scsi0")
	testutil.Must(t, os.Truncate(n.fileOf(volid), 100_000))
	before := n.state()
	fails := func(want string) {
		t.Helper()
		for _, id := range []model.VMID{100, 200} {
			_, err := n.restore(api.GuestRestoreRequest{VMID: id, Archive: volid, Force: true})
			wantError(t, err, want)
			if diff := cmp.Diff(before, n.state()); diff != "" {
				t.Errorf("%s, guest %s: %s", want, id, diff)
			}
		}
	}
	fails("corrupt")
	n.onRestore(func(context.Context) error { return storage.ErrNoSpace })
	fails("no space")
	n.onRestore(func(ctx context.Context) error { // the cancellation arrives with the last byte
		tasks, err := n.Agent.Tasks.ListTasks(ctx)
		for _, task := range tasks {
			err = errors.Join(err, n.Agent.Tasks.CancelTask(ctx, task.UPID))
		}
		<-ctx.Done()
		return err
	})
	fails("")
}

func TestRestoreDoesNotReuseNameOfMissingVolume(t *testing.T) {
	n := newVMNode(t)
	n.Put(model.GuestConfigKey("n1", 100), "scsi0: nas:100/vm-100-disk-0.raw\nscsi1: gone:vm-100-disk-0\n")
	_, err := n.restore(api.GuestRestoreRequest{VMID: 100, Archive: n.save(oneDisk, "drive-scsi0"), Force: true})
	testutil.Must(t, err)
	n.wantDisk("100/vm-100-disk-1.raw", "drive-scsi0")
}

// sweep runs the cleanup until no record is left.
func (n *vmNode) sweep() {
	ctx, cancel := context.WithCancel(n.t.Context())
	done := make(chan struct{})
	go func() { n.Member.Restores.Run(ctx); close(done) }()
	testutil.Eventually(n.t, "the records are gone", func() bool {
		records, _ := filepath.Glob(filepath.Join(n.Member.Restores.Dir, "*"))
		return len(records) == 0
	})
	cancel()
	<-done
}

// The restore loses its connection to the store at each of its transactions in turn, before or after that takes effect.
// It then cannot clean up, like an agent that was killed there.
func TestAnInterruptedRestoreLeavesTheOldOrTheNewGuest(t *testing.T) {
	testutil.Slow(t, "sets up a node for each step")
	for _, id := range []model.VMID{100, 200} {
		for step := 0; ; step++ {
			n := newVMNode(t)
			testutil.Must(t, n.Create(100, "scsi0", "nas:0.001"))
			volid, before := n.save(oneDisk, "drive-scsi0"), n.state()
			n.onRestore(func(context.Context) error { return nil })
			seen, applied := 0, step%2 == 1
			n.Store.OnTxn(func(txn store.Txn) error {
				if seen++; seen == step/2+1 && applied {
					_, err := n.Store.Store.Txn(t.Context(), txn)
					testutil.Must(t, err)
				}
				if seen > step/2 {
					return errors.New("interrupted")
				}
				return nil
			})
			_, _ = n.restore(api.GuestRestoreRequest{VMID: id, Archive: volid, Force: true})
			n.Store.OnTxn(nil)
			if seen <= step/2 {
				break
			}
			n.sweep()
			conf, _ := pveconf.ParseGuest([]byte(n.Get(model.GuestConfigKey("n1", id))))
			if conf.Name() != "saved" {
				if diff := cmp.Diff(before, n.state()); diff != "" {
					t.Errorf("guest %s, step %d: %s", id, step, diff)
				}
				continue
			}
			want := []string{conf.Disks()[0].Volume}
			if id == 200 {
				want = []string{before[0], want[0]}
			}
			if diff := cmp.Diff(want, n.Volumes("nas")); diff != "" || conf.Lock() != "" {
				t.Errorf("guest %s, step %d, lock %q: %s", id, step, conf.Lock(), diff)
			}
		}
	}
}

func TestTheRestoreLimitOfAStorageApplies(t *testing.T) {
	n := newVMNode(t)
	n.Storage("slow", "\tbwlimit restore=100,default=5\n")
	var got int64
	n.onRestore(func(ctx context.Context) error { got = storage.Bandwidth(ctx); return nil })
	_, err := n.restore(api.GuestRestoreRequest{VMID: 100, Archive: n.save(oneDisk, "drive-scsi0"), Storage: "slow"})
	if err != nil || got != 100<<10 {
		t.Errorf("the limit is %d bytes per second: %v", got, err)
	}
}

func TestOnlyCorruptionMarksABackupAsFailed(t *testing.T) {
	n := newVMNode(t)
	volid := n.save(oneDisk, "drive-scsi0")
	verify := func(boot bool, wantState, wantErr string) {
		t.Helper()
		_, err := n.wait(n.Member.Restores.VerifyBackup(t.Context(), api.VerifyRequest{Volume: volid, Boot: boot}))
		if wantErr == "" {
			testutil.Must(t, err)
		} else {
			wantError(t, err, wantErr)
		}
		info, err := n.Member.Backups.Find(t.Context(), volid)
		testutil.Must(t, err)
		if v := info.Verification; v == nil || v.State != wantState || v.Boot != "" || v.UPID == "" {
			t.Errorf("recorded %+v, want the state %s", v, wantState)
		}
	}
	verify(false, backup.Passed, "")
	n.onRestore(func(context.Context) error { return model.Errorf(model.ErrUnavailable, "unreachable") })
	verify(false, backup.Passed, "unreachable")
	verify(true, backup.Passed, "unreachable")

	n.Member.Restores.Engine = n.Member.BackupEngine
	testutil.Must(t, os.Truncate(n.fileOf(volid), 100_000))
	verify(true, backup.Failed, "corrupt")
	testutil.Must(t, os.Truncate(n.fileOf(volid), 100))
	verify(true, backup.Failed, "corrupt")
	if guests, volumes := n.Member.Guests.List(), n.Volumes("nas"); len(guests)+len(volumes) > 0 {
		t.Errorf("left %v and %v", guests, volumes)
	}
}

func TestBootTestVMIsIsolatedFromHostAndOtherGuests(t *testing.T) {
	n := newVMNode(t)
	volid := n.save(`args: -x
boot: order=ide2;net0;scsi0
hookscript: nas:snippets/a
hostpci0: 01:00
ide0: nas:100/vm-100-cloudinit.raw,media=cdrom
ide2: nas:101/vm-101-disk-0.raw,media=cdrom
net0: virtio=BC:24:11:00:00:01,bridge=vmbr0
onboot: 1
protection: 1
scsi1: /dev/sdb,backup=0
serial0: /dev/ttyS0
template: 1
vga: qxl
`+oneDisk, "drive-scsi0")
	var got map[string]string
	_, err := n.Member.Restores.VerifyBackup(t.Context(), api.VerifyRequest{
		Volume: volid, Boot: true,
		Authorize: func(_ context.Context, p api.RestorePlan) error { got = p.Values; return errors.New("denied") },
	})
	wantError(t, err, "denied")
	want := map[string]string{
		"boot": "order=scsi0", "cpu": "kvm64", "name": "boot-test", "reboot": "0",
		"net0": "virtio=BC:24:11:00:00:01", "scsi0": "nas:1,size=1M", "serial0": "socket",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestTheTaskNamesTheParametersWithoutEffect(t *testing.T) {
	n := newVMNode(t)
	const note = "live-restore has no effect"
	r := api.GuestRestoreRequest{VMID: 100, Archive: n.save(oneDisk, "drive-scsi0"), Notes: []string{note}}
	wantText(t, testutil.Value(n.restore(r))(t), "NOTE: "+note)
}
