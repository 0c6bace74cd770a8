package disks_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/vm/qemu"
)

func (b *fixture) snapshot(id model.VMID, name string, memory bool) {
	b.t.Helper()
	b.must(b.Snapshot(b.t.Context(), id, disks.SnapshotRequest{Name: name, Memory: memory}, b.t.Logf))
}

func (b *fixture) snapshotTree(id model.VMID) string {
	b.t.Helper()
	all, err := b.conf(id).Snapshots()
	b.must(err)
	var names []string
	for _, s := range all {
		names = append(names, s.Parent+">"+s.Name)
	}
	return strings.Join(append(names, b.conf(id).Parent()+">"), " ")
}

func (b *fixture) wantUnlocked(id model.VMID) {
	b.t.Helper()
	if lock := b.conf(id).Lock(); lock != "" {
		b.t.Errorf("guest %s is locked: %s", id, lock)
	}
}

func TestGuestRollsBackToEachSnapshot(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2, storage.QCOW2)
	b.snapshot(100, "one", false)
	b.write(100, 10)
	b.start(100)
	b.snapshot(100, "two", false) // by QEMU
	b.write(100, 20)
	b.snapshot(100, "three", false)
	b.write(100, 30)
	if got, want := b.snapshotTree(100), ">one two>three one>two three>"; got != want {
		t.Errorf("tree %q, want %q", got, want)
	}
	b.must(b.DeleteSnapshot(t.Context(), 100, "two", false, t.Logf)) // in the middle, while it runs
	if got, want := b.snapshotTree(100), ">one one>three three>"; got != want {
		t.Errorf("tree %q, want %q", got, want)
	}
	b.must(b.Rollback(t.Context(), 100, "three", false, t.Logf))
	if b.process(100) != nil {
		t.Error("the guest is running after a rollback without saved memory")
	}
	b.wantContent(100, 20)
	b.must(b.Rollback(t.Context(), 100, "one", true, t.Logf))
	if b.process(100) == nil {
		t.Fatal("the guest is not running")
	}
	b.stop(100)
	b.wantContent(100, 1)
	b.wantUnlocked(100)
	if err := b.CheckRollback(t.Context(), 100, "two"); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("a deleted snapshot: %v", err)
	}
}

// After a failover, the volumes have only the snapshots of replication.
func TestVolumeWithoutTheSnapshotKeepsReplicationSnapshots(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.snapshot(100, "one", false)
	volume, snaps := b.conf(100).OwnDisks()[0].Value, b.storages["nas"].(storage.Snapshotter)
	b.must(snaps.DeleteSnapshot(t.Context(), volume, "one"))
	b.must(snaps.Snapshot(t.Context(), volume, "rep_100-0_1000"))
	b.must(b.Edit(t.Context(), 100, "start the rollback", func(conf *pveconf.Guest) error {
		return conf.Set("lock", disks.LockRollback)
	}))
	if err := b.Reconcile(t.Context(), 100, t.Logf); !errors.Is(err, model.ErrNotFound) {
		t.Error(err)
	}
	if got, err := snaps.Snapshots(t.Context(), volume); err != nil || len(got) != 1 {
		t.Errorf("left over: %v, %v", got, err)
	}
}

func TestForeignSnapshotWithTheSameNameIsKept(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2, storage.QCOW2)
	volume, snaps := b.conf(100).OwnDisks()[1].Value, b.storages["nas"].(storage.Snapshotter)
	b.must(snaps.Snapshot(t.Context(), volume, "one"))
	if err := b.Snapshot(t.Context(), 100, disks.SnapshotRequest{Name: "one"},
		t.Logf); !errors.Is(err, storage.ErrExists) {
		t.Error(err)
	}
	if got, err := snaps.Snapshots(t.Context(), volume); err != nil || len(got) != 1 {
		t.Errorf("left over: %v, %v", got, err)
	}
	b.wantUnlocked(100)
}

func TestSnapshotOfARawDiskFailsWithTheRemedy(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2, storage.Raw)
	raw, _ := b.path("nas:100/vm-100-disk-1.raw")
	b.must(os.Truncate(raw, 8<<20))
	err := b.CheckSnapshot(t.Context(), 100, disks.SnapshotRequest{Name: "one"})
	if err == nil {
		t.Skip("needs a file system that shares no blocks between files")
	}
	if !errors.Is(err, model.ErrInvalid) ||
		!strings.HasSuffix(err.Error(),
			"convert it to qcow2 with `sauh vm disk move 100 virtio1 --storage nas --format qcow2 --delete`") {
		t.Error(err)
	}
}

func TestSnapshotIsDeletedEvenIfNoNewOneIsPossible(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.Raw)
	b.snapshot(100, "one", false)
	volume := b.conf(100).OwnDisks()[0].Value
	raw, _ := b.path(volume)
	b.must(os.Truncate(raw, 8<<20)) // without reflinks, only small files are copied for snapshots
	b.must(b.DeleteSnapshot(t.Context(), 100, "one", false, t.Logf))
	if left, err := b.storages["nas"].(storage.Snapshotter).Snapshots(t.Context(), volume); err != nil ||
		len(left) > 0 {
		t.Errorf("left over: %v, %v", left, err)
	}
}

func TestGuestResumesFromSavedMemory(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.start(100)
	b.snapshot(100, "live", true)
	if s, err := b.process(100).Status(t.Context()); err != nil || !s.Running {
		t.Errorf("after its snapshot the guest is %+v, %v", s, err)
	}
	b.write(100, 10)
	b.must(b.Rollback(t.Context(), 100, "live", false, t.Logf))
	if s, err := b.process(100).Status(t.Context()); err != nil || !s.Running {
		t.Errorf("after its rollback the guest is %+v, %v", s, err)
	}
	b.must(b.DeleteSnapshot(t.Context(), 100, "live", false, t.Logf))
	b.stop(100)
	b.wantContent(100, 1)
	b.wantVolumeCount(100, 1)
}

// An imported guest can have snapshots with a memory state of Proxmox VE.
func TestMemorySavedByProxmoxVEIsNotResumed(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.snapshot(100, "old", false)
	b.must(b.Edit(t.Context(), 100, "add a saved memory state", func(conf *pveconf.Guest) error {
		return conf.EditSnapshot("old", func(snap *pveconf.Guest) error {
			return errors.Join(snap.Set("vmstate", "nas:100/vm-100-state-old.raw"),
				snap.Set("runningmachine", "pc-i440fx-8.1+pve0"))
		})
	}))
	b.write(100, 10)
	b.must(b.Rollback(t.Context(), 100, "old", false, t.Logf))
	if b.process(100) != nil {
		t.Error("the guest is running")
	}
	b.wantContent(100, 1)
	b.wantUnlocked(100)
}

// wantVolumeCount checks the number of a guest's volumes on all storages.
func (b *fixture) wantVolumeCount(id model.VMID, want int) {
	b.t.Helper()
	var got []string
	for _, d := range b.storages {
		all, err := d.List(b.t.Context())
		b.must(err)
		for _, v := range all {
			if v.VMID == id {
				got = append(got, v.ID)
			}
		}
	}
	if len(got) != want {
		b.t.Errorf("guest %s has the volumes %q, want %d", id, got, want)
	}
}

func TestResizeGrowsDiskOnlineAndOffline(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2, storage.Raw)
	b.must(b.Resize(t.Context(), 100, "virtio0", disks.Size{Bytes: 2 << 20}, t.Logf))
	b.start(100)
	b.must(b.Resize(t.Context(), 100, "virtio0", disks.Size{Bytes: 1 << 20, More: true}, t.Logf))
	b.must(b.Resize(t.Context(), 100, "virtio1", disks.Size{Bytes: 4 << 20}, t.Logf))
	var nodes []struct {
		Node  string `json:"node-name"`
		Image struct {
			Size int64 `json:"virtual-size"`
		} `json:"image"`
	}
	b.must(b.process(100).Execute(t.Context(), "query-named-block-nodes", nil, &nodes))
	want := map[string]int64{"drive-virtio0": 3 << 20, "drive-virtio1": 4 << 20}
	for _, n := range nodes {
		if size, ok := want[n.Node]; ok && size != n.Image.Size {
			t.Errorf("%s has %d bytes, want %d", n.Node, n.Image.Size, size)
		}
	}
	if text := string(b.conf(100).Bytes()); !strings.Contains(text, "size=3M") || !strings.Contains(text, "size=4M") {
		t.Errorf("the configuration is\n%s", text)
	}
	for _, kib := range []int64{4097, 4098} { // the first resize rounds the image up to 4100
		b.must(b.Resize(t.Context(), 100, "virtio1", disks.Size{Bytes: kib << 10}, t.Logf))
		if text := string(b.conf(100).Bytes()); !strings.Contains(text, fmt.Sprintf("size=%dK", kib)) {
			t.Errorf("requested %d KiB, the configuration is\n%s", kib, text)
		}
	}
	_, _, err := b.CheckResize(t.Context(), 100, "virtio0", disks.Size{Bytes: 2})
	if !strings.Contains(fmt.Sprint(err), "a larger size with its unit") {
		t.Errorf("a size without a unit: got %v", err)
	}
	if _, _, err := b.CheckResize(t.Context(), 100, "virtio0",
		disks.Size{Bytes: 1 << 20}); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("smaller: %v", err)
	}
	if _, _, err := b.CheckResize(t.Context(), 100, "virtio9",
		disks.Size{Bytes: 1 << 30}); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("a missing disk: %v", err)
	}
}

// QEMU cannot enlarge a disk of which the guest sees only the beginning, so its volume must not grow either.
func TestOnlineResizeIsRefusedIfDiskIsSmallerThanItsVolume(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.Raw)
	volume := b.conf(100).OwnDisks()[0].Value
	b.Guests = fakeGuests{
		guest: fakeGuest{spec: qemu.Spec{Disks: []qemu.Disk{{ID: "virtio0", Volume: volume, Bytes: 1 << 20}}}},
	}
	before := b.conf(100).Bytes()
	if err := b.Resize(t.Context(), 100, "virtio0", disks.Size{Bytes: 8 << 20},
		t.Logf); !errors.Is(err, model.ErrBusy) {
		t.Errorf("the disk was resized: %v", err)
	}
	if _, size, err := b.CheckResize(t.Context(), 100, "virtio0", disks.Size{Bytes: 1, More: true}); err != nil ||
		size > 2<<20 || !bytes.Equal(before, b.conf(100).Bytes()) {
		t.Errorf("the volume has %d bytes, %v", size, err)
	}
}

// A host device has no snapshots, and a clone would share it.
func TestDiskThatIsNotAVolumeIsRefusedWithTheReason(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	const device = "scsi1 is the host path /dev/sdb"
	b.must(b.Edit(t.Context(), 100, "add drives", func(conf *pveconf.Guest) error {
		return errors.Join(conf.Set("ide0", "nas:iso/a.iso,media=cdrom"),
			conf.Set("ide2", "nas:100/vm-100-cloudinit.raw,media=cdrom"), conf.Set("scsi1", "/dev/sdb"))
	}))
	refused := func(what string, err error, want string) {
		t.Helper()
		if !errors.Is(err, model.ErrInvalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", what, err, want)
		}
	}
	refused("a snapshot", b.CheckSnapshot(t.Context(), 100, disks.SnapshotRequest{Name: "one"}), device)
	refused("a clone", b.CheckClone(t.Context(), 100, disks.CloneRequest{NewID: 101}), device)
	for key, want := range map[string]string{
		"ide0": "ide0 is a CD drive", "ide2": "set ide2=STORAGE:cloudinit", "scsi1": device,
		"scsi9": "disk 'scsi9' does not exist",
	} {
		refused("a move", b.CheckMove(t.Context(), 100, disks.MoveRequest{Disk: key, Storage: "fast"}), want)
	}
}

func TestDiskSharedWithAnotherGuestIsProtected(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.must(b.Snapshot(t.Context(), 100, disks.SnapshotRequest{Name: "one"}, t.Logf))
	b.files[101] = b.files[100]
	for what, err := range map[string]error{
		"a move":     b.CheckMove(t.Context(), 100, disks.MoveRequest{Disk: "virtio0", Storage: "fast", Delete: true}),
		"a rollback": b.CheckRollback(t.Context(), 100, "one"),
	} {
		if !errors.Is(err, model.ErrBusy) || !strings.Contains(err.Error(), "is also in use as a disk of guest 101") {
			t.Errorf("%s: %v", what, err)
		}
	}
	b.must(b.DeleteSnapshot(t.Context(), 100, "one", false, t.Logf))
	if err := b.CheckTemplate(t.Context(), 100); !errors.Is(err, model.ErrBusy) {
		t.Errorf("a template: %v", err)
	}
	b.must(b.CheckMove(t.Context(), 100, disks.MoveRequest{Disk: "virtio0", Storage: "fast"})) // which copies it
}

func TestForeignSnapshotsPreventAPartialTemplate(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	disk := b.conf(100).OwnDisks()[0].Value
	b.must(b.storages["nas"].(storage.Snapshotter).Snapshot(t.Context(), disk, "x1"))
	if err := b.Template(t.Context(), 100, "", t.Logf); !errors.Is(err, model.ErrInvalid) ||
		!strings.Contains(err.Error(), "delete x1") {
		t.Error(err)
	}
	if b.conf(100).Template() {
		t.Error("the guest is marked as a template, so it could never start again")
	}
	b.must(b.storages["nas"].(storage.Snapshotter).DeleteSnapshot(t.Context(), disk, "x1"))
	b.failStep("record the base volume of virtio0")
	if err := b.Template(t.Context(), 100, "", t.Logf); err == nil {
		t.Error("the conversion was not interrupted")
	}
	b.must(b.Template(t.Context(), 100, "", t.Logf))
	if now := b.conf(100).OwnDisks()[0].Value; !storage.IsBase(now) {
		t.Errorf("after a retry, the disk is %s", now)
	}
}

func TestTemplateCanConvertASingleDisk(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2, storage.QCOW2)
	b.must(b.Template(t.Context(), 100, "virtio0", t.Logf))
	conf := b.conf(100)
	one, _ := conf.Get("virtio0")
	other, _ := conf.Get("virtio1")
	if !conf.Template() || !strings.Contains(one, "base-100") || strings.Contains(other, "base-100") {
		t.Errorf("the disks are %s and %s; the guest could start: %v", one, other, !conf.Template())
	}
	b.must(b.Clone(t.Context(), 100, disks.CloneRequest{NewID: 101}, t.Logf))
}

func TestCloneHasItsOwnCloudInitDrive(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.must(b.Files.Edit(t.Context(), 100, "add a drive", func(conf *pveconf.Guest) error {
		return conf.Set("scsi9", "nas:100/vm-100-cloudinit.raw,media=cdrom,size=4M")
	}))
	b.must(b.Clone(t.Context(), 100, disks.CloneRequest{NewID: 101}, t.Logf))
	if got, _ := b.conf(101).Get("scsi9"); got != "nas:101/vm-101-cloudinit.raw,media=cdrom,size=4M" {
		t.Errorf("the clone has the drive %s", got)
	}
	b.must(b.Clone(t.Context(), 100, disks.CloneRequest{NewID: 102, Storage: "fast"}, t.Logf))
	if got, _ := b.conf(102).Get("scsi9"); got != "fast:102/vm-102-cloudinit.raw,media=cdrom,size=4M" {
		t.Errorf("the clone on another storage has the drive %s", got)
	}
}

func TestTheCopyOfAShrunkTPMStateHasItsFullSize(t *testing.T) {
	b := newFixture(t)
	b.guest(100)
	v, err := b.storages["nas"].Allocate(t.Context(), storage.Allocation{VMID: 100, Format: storage.Raw, Size: 4096})
	b.must(err)
	b.files[100] += "tpmstate0: " + v.ID + ",size=4M,version=v2.0\n"
	if lines, err := b.Rescan(t.Context(), 100, []string{"nas"}); err != nil || len(lines) > 0 {
		t.Errorf("rescan: %q, %v", lines, err)
	}
	b.must(b.Clone(t.Context(), 100, disks.CloneRequest{NewID: 101}, t.Logf))
	b.must(b.Move(t.Context(), 100, disks.MoveRequest{Disk: "tpmstate0", Storage: "fast"}, t.Logf))
	for _, id := range []model.VMID{100, 101} {
		if got, _ := b.conf(id).Get("tpmstate0"); !strings.Contains(got, "size=4M") {
			t.Errorf("guest %s has %s", id, got)
		}
	}
}

func TestRollbackDeletesANewerCloudInitDrive(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.snapshot(100, "one", false)
	v, err := b.storages["nas"].Allocate(t.Context(), storage.Allocation{
		VMID: 100, Name: "vm-100-cloudinit", Format: storage.Raw, Size: 4 << 20,
	})
	b.must(err)
	b.must(b.Edit(t.Context(), 100, "add a drive", func(conf *pveconf.Guest) error {
		return conf.Set("scsi9", v.ID+",media=cdrom")
	}))
	b.must(b.Rollback(t.Context(), 100, "one", false, t.Logf))
	b.wantVolumeCount(100, 1)
}

func TestCloneHasSameDiskContentsAndNewIdentity(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2, storage.Raw)
	clone := func(r disks.CloneRequest) {
		t.Helper()
		b.must(b.Clone(t.Context(), 100, r, t.Logf))
		b.wantUnlocked(r.NewID)
	}
	if err := b.CheckClone(t.Context(), 100, disks.CloneRequest{
		NewID: 101, Linked: true,
	}); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("a linked clone of a regular guest: %v", err)
	}
	clone(disks.CloneRequest{NewID: 101, Set: map[string]string{"name": "web-2"}})
	b.start(100)
	b.write(100, 10)
	clone(disks.CloneRequest{NewID: 102, Storage: "fast", Format: storage.QCOW2})
	b.write(100, 20)
	b.stop(100)
	b.must(b.Template(t.Context(), 100, "", t.Logf))
	clone(disks.CloneRequest{NewID: 103})
	clone(disks.CloneRequest{NewID: 104, Full: true})
	b.start(103) // a confined QEMU can read the template
	b.write(103, 40)
	b.stop(103)
	for id, value := range map[model.VMID]int{101: 1, 102: 10, 103: 40, 104: 20, 100: 20} {
		b.wantContent(id, value)
	}
	if got, want := b.conf(101).Name(), "web-2"; got != want {
		t.Errorf("name %q, want %q", got, want)
	}
	for _, n := range b.conf(101).Nets() {
		if n.MAC == b.conf(100).Nets()[0].MAC {
			t.Error("the clone has the guest's MAC address")
		}
	}
	if err := b.CheckClone(t.Context(), 100, disks.CloneRequest{
		NewID: 105, Storage: "fast",
	}); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("a linked clone on another storage: %v", err)
	}
}

// deadlineRecorder is a storage that records whether its copies have a deadline.
type deadlineRecorder struct {
	*dir.Driver
	bounded bool
}

func (d *deadlineRecorder) Copy(
	ctx context.Context, a storage.Allocation, from storage.Source,
) (storage.Volume, error) {
	_, d.bounded = ctx.Deadline()
	return d.Driver.Copy(ctx, a, from)
}

func TestDiskCopyHasNoDeadline(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	d := &deadlineRecorder{Driver: b.storages["nas"].(*dir.Driver), bounded: true}
	b.storages["nas"] = d
	b.must(b.Clone(t.Context(), 100, disks.CloneRequest{NewID: 101}, t.Logf))
	if d.bounded {
		t.Error("the copy has a fixed timeout, regardless of its progress")
	}
}

func TestSnapshotLeavesAPausedGuestPaused(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.start(100)
	b.must(b.process(100).Execute(t.Context(), "stop", nil, nil))
	wasPaused := func(when string) {
		t.Helper()
		if s, err := b.process(100).Status(t.Context()); err != nil || s.Status != "paused" {
			t.Errorf("%s the guest is %+v, %v", when, s, err)
		}
	}
	b.snapshot(100, "disks", false)
	wasPaused("after a snapshot of its disks")
	b.snapshot(100, "live", true)
	wasPaused("after a snapshot with memory")
	b.failStep("finish the snapshot")
	if err := b.Snapshot(t.Context(), 100, disks.SnapshotRequest{Name: "never", Memory: true}, t.Logf); err == nil {
		t.Error("the snapshot was created")
	}
	wasPaused("after a snapshot that was undone")
	b.must(b.process(100).Continue(t.Context()))
}

// failStep makes the configuration write with that description fail.
func (b *fixture) failStep(step string) {
	b.beforeWrite = func(what string) error {
		if what != step {
			return nil
		}
		b.beforeWrite = nil
		return errors.New("no quorum")
	}
}

func TestAGuestThatHasMigratedCanBeSavedWithItsMemory(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.start(100)
	p := b.process(100)
	b.must(p.Execute(t.Context(), "migrate-set-capabilities",
		map[string]any{"capabilities": []any{map[string]any{"capability": "multifd", "state": true}}}, nil))
	b.must(p.Execute(t.Context(), "migrate-set-parameters", map[string]any{"tls-creds": "gone"}, nil))
	b.snapshot(100, "live", true)
	b.must(b.Rollback(t.Context(), 100, "live", false, t.Logf))
}

func TestResumedGuestKeepsRunningIfItsStateCannotBeDiscarded(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.start(100)
	b.must(b.Suspend(t.Context(), 100, "", t.Logf))
	b.must(b.Start(t.Context(), 100, b.conf(100).Suspended(), t.Logf))
	b.failStep("discard the saved memory state")
	b.must(b.Resume(t.Context(), 100, runningProcess{b, 100, b.process(100)}, t.Logf))
	b.wantVolumeCount(100, 1)
	b.must(b.Reconcile(t.Context(), 100, t.Logf))
	b.wantUnlocked(100)
	if _, ok := b.conf(100).Get("vmstate"); ok {
		t.Error("the configuration still refers to the memory state")
	}
}

func TestACloneThatFailsLeavesNothing(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.failStep("record a cloned disk")
	if err := b.Clone(t.Context(), 100, disks.CloneRequest{NewID: 101}, t.Logf); err == nil {
		t.Error("the clone was created")
	}
	b.wantVolumeCount(101, 0)
	if _, err := b.Read(t.Context(), 101); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("the clone's configuration: %v", err)
	}
}

func TestALinkedCloneHasAllOfItsTPMsState(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2, storage.Raw)
	b.must(b.Edit(t.Context(), 100, "use the second disk as TPM state", func(conf *pveconf.Guest) error {
		state, _ := conf.Get("virtio1")
		conf.Delete("virtio1")
		return conf.Set("tpmstate0", state+",version=v2.0")
	}))
	b.must(b.Template(t.Context(), 100, "", t.Logf))
	b.must(b.Clone(t.Context(), 100, disks.CloneRequest{NewID: 101}, t.Logf))
	state, _ := b.conf(101).TPMState()
	if path, format := b.path(state.Volume); format != storage.Raw || strings.Contains(state.Volume, "base") {
		t.Errorf("the TPM state is %s, which swtpm cannot read", path)
	}
	b.wantContent(101, 1)
}

// filelessStorage is a storage that only QEMU can open.
type filelessStorage struct {
	storage.Driver
	storage.Copier
}

func (filelessStorage) HasNoFiles() {}

func TestSavedMemoryPrefersAStorageWithFiles(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2, storage.QCOW2)
	b.must(b.Move(t.Context(), 100, disks.MoveRequest{Disk: "virtio1", Storage: "fast", Delete: true}, t.Logf))
	b.start(100)
	b.storages["nas"] = filelessStorage{b.storages["nas"], b.storages["nas"].(storage.Copier)}
	b.must(b.Suspend(t.Context(), 100, "", t.Logf))
	if volume := b.conf(100).SavedMemory().Volume; !strings.HasPrefix(volume, "fast:") {
		t.Errorf("the memory is in %s", volume)
	}
}

func TestTPMStateIsRefusedOnAStorageWithoutFiles(t *testing.T) {
	b := newFixture(t)
	b.storages["ceph"] = filelessStorage{b.storages["fast"], b.storages["fast"].(storage.Copier)}
	b.guest(100, storage.QCOW2, storage.Raw)
	b.must(b.Edit(t.Context(), 100, "use the second disk as TPM state", func(conf *pveconf.Guest) error {
		state, _ := conf.Get("virtio1")
		conf.Delete("virtio1")
		return conf.Set("tpmstate0", state+",version=v2.0")
	}))
	const reason = "tpmstate0: the TPM state must be a file, but this node has no file access to storage 'ceph': " +
		"choose another storage"
	for what, err := range map[string]error{
		"a move":  b.CheckMove(t.Context(), 100, disks.MoveRequest{Disk: "tpmstate0", Storage: "ceph"}),
		"a clone": b.CheckClone(t.Context(), 100, disks.CloneRequest{NewID: 101, Full: true, Storage: "ceph"}),
	} {
		if err == nil || err.Error() != reason {
			t.Errorf("%s: %v", what, err)
		}
	}
	b.must(b.CheckMove(t.Context(), 100, disks.MoveRequest{Disk: "virtio0", Storage: "ceph"}))
}

// blockDeviceStorage is a storage whose memory state volumes are a block device.
type blockDeviceStorage struct {
	storage.Driver
	device string
}

func (d blockDeviceStorage) Attach(ctx context.Context, volume string) (storage.Attachment, error) {
	if _, err := d.Lookup(ctx, volume); err != nil {
		return storage.Attachment{}, err
	}
	return storage.Attachment{Kind: storage.KindDevice, Path: d.device, Format: storage.Raw}, nil
}

func TestGuestHibernatesToABlockDevice(t *testing.T) {
	b := newFixture(t)
	image := filepath.Join(b.dir, "device")
	b.must(os.WriteFile(image, nil, 0o600))
	b.must(os.Truncate(image, 600<<20))
	out, err := exec.CommandContext(t.Context(), "losetup", "--find", "--show", image).Output()
	if err != nil {
		t.Skipf("needs a loop device: %v", err)
	}
	device := strings.TrimSpace(string(out))
	t.Cleanup(func() { b.must(exec.CommandContext(context.Background(), "losetup", "--detach", device).Run()) })
	b.storages["fast"] = blockDeviceStorage{b.storages["fast"], device}
	b.guest(100, storage.QCOW2)
	b.start(100)
	b.must(b.Suspend(t.Context(), 100, "fast", t.Logf))
	b.must(b.Start(t.Context(), 100, b.conf(100).Suspended(), t.Logf))
	b.must(b.Resume(t.Context(), 100, runningProcess{b, 100, b.process(100)}, t.Logf))
	if s, err := b.process(100).Status(t.Context()); err != nil || s.Status != "running" {
		t.Errorf("the guest is %+v, %v", s, err)
	}
	b.stop(100)
}
