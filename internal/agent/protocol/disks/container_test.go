package disks_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// firstContainer is the lowest ID that the fixture treats as a container.
const firstContainer = 200

// fakeContainers records the calls of the container runtime. Only container 200 can run.
type fakeContainers struct {
	b       *fixture
	running bool
	calls   []string
	// failing is a call that fails.
	failing string
}

func (f *fakeContainers) call(format string, args ...any) error {
	f.calls = append(f.calls, fmt.Sprintf(format, args...))
	if f.calls[len(f.calls)-1] == f.failing {
		return errors.New("injected failure")
	}
	return nil
}

func (f *fakeContainers) want(calls string) {
	f.b.t.Helper()
	if got := strings.Join(f.calls, ", "); got != calls {
		f.b.t.Errorf("calls: %q, want %q", got, calls)
	}
	f.calls = nil
}

func (f *fakeContainers) Running(id model.VMID) disks.Container {
	if f.running && id == firstContainer {
		return f
	}
	return nil
}

func (f *fakeContainers) CheckStorage(name string) error {
	if name == "vms" {
		return model.Invalidf("content", "no rootdir")
	}
	return nil
}

func (f *fakeContainers) GrowFilesystem(_ context.Context, volume string) error {
	return f.call("grow %s", volume)
}

func (f *fakeContainers) ImageSizeFor(context.Context, string) (int64, error) {
	return 0, f.call("measure")
}

func (f *fakeContainers) CopyFiles(context.Context, string, string) error {
	return f.call("copy files")
}

func (f *fakeContainers) ResetIdentity(_ context.Context, id model.VMID, conf *pveconf.Guest) error {
	return f.call("reset %s (%s)", id, conf.Lock())
}

func (f *fakeContainers) Volumes() (all []disks.ServedVolume) {
	for _, d := range f.b.conf(firstContainer).Drives() {
		all = append(all, disks.ServedVolume{Key: d.Key, Volume: d.Volume, ReadOnly: d.ReadOnly})
	}
	return all
}

func (f *fakeContainers) SnapshotImages(_ context.Context, _ string, keys []string) error {
	return f.call("snapshot %d images", len(keys))
}

func (f *fakeContainers) DeleteImageSnapshot(context.Context, string, string) error {
	return f.call("delete snapshot")
}

func (f *fakeContainers) Grow(_ context.Context, key string, size int64) error {
	return f.call("grow %s to %d", key, size)
}

func (f *fakeContainers) CheckListed([]pveconf.Mount) error         { return nil }
func (f *fakeContainers) PID() int                                  { return 1 }
func (f *fakeContainers) Copier(string) disks.VolumeCopier          { return nil }
func (f *fakeContainers) FreezeFilesystems(context.Context) error   { return f.call("freeze") }
func (f *fakeContainers) Thaw(context.Context) error                { return f.call("thaw") }
func (f *fakeContainers) Halt(context.Context, time.Duration) error { return f.call("halt") }
func (f *fakeContainers) End(context.Context) error                 { f.running = false; return f.call("end") }

const containerRoot = "nas:200/vm-200-disk-0.qcow2"

// containerFixture has the stopped container 200 with rootfs and mp0, and the container 210 with only a rootfs line.
func containerFixture(t *testing.T) (*fixture, *fakeContainers) {
	t.Helper()
	b := newFixture(t)
	f := &fakeContainers{b: b}
	b.Containers = f
	for range 2 {
		a := storage.Allocation{VMID: firstContainer, Format: storage.QCOW2, Size: 1 << 20}
		testutil.Value(b.storages["nas"].Allocate(t.Context(), a))(t)
	}
	b.files[200] = "hostname: web\nmp0: nas:200/vm-200-disk-1.qcow2,mp=/data,size=1M\n" +
		"net0: name=eth0,bridge=vmbr0,hwaddr=BC:24:11:00:00:AA,ip=dhcp\nrootfs: " + containerRoot + ",size=1M\n"
	b.files[210] = "rootfs: nas:210/vm-210-disk-0.qcow2,size=1M\n"
	b.write(200, 1)
	return b, f
}

func (b *fixture) wantValue(id model.VMID, key, want string) {
	b.t.Helper()
	if got, _ := b.conf(id).Get(key); got != want {
		b.t.Errorf("%s of guest %s is %q, want %q", key, id, got, want)
	}
}

func TestAContainerIsFrozenOnlyWhileItsSnapshotIsTaken(t *testing.T) {
	b, f := containerFixture(t)
	b.snapshot(200, "stopped", false)
	f.want("")
	b.write(200, 10)
	f.running = true
	b.snapshot(200, "running", false)
	f.want("freeze, snapshot 2 images, thaw")

	const undo = "thaw, delete snapshot, delete snapshot"
	for failing, want := range map[string]string{
		"freeze": "freeze, thaw, ", "snapshot 2 images": "freeze, snapshot 2 images, thaw, ",
	} {
		f.failing = failing
		if err := b.Snapshot(t.Context(), 200, disks.SnapshotRequest{Name: "failed"}, t.Logf); err == nil {
			t.Errorf("the snapshot succeeded although %s failed", failing)
		}
		f.want(want + undo)
		b.wantUnlocked(200)
	}

	b.must(b.Edit(t.Context(), 200, "leave a snapshot unfinished", func(conf *pveconf.Guest) error {
		return errors.Join(conf.AddSnapshot("broken", b.Now(), ""), conf.Set("lock", disks.LockSnapshot))
	}))
	b.must(b.Reconcile(t.Context(), 200, t.Logf))
	f.want(undo)

	b.must(b.Rollback(t.Context(), 200, "stopped", false, t.Logf))
	f.want("end")
	b.wantContent(200, 1)
	if got, want := b.snapshotTree(200), "stopped>running >stopped stopped>"; got != want {
		t.Errorf("tree %q, want %q", got, want)
	}
}

func TestReplicationFlushesARunningContainer(t *testing.T) {
	b, f := containerFixture(t)
	f.running = true
	b.must(b.SnapshotForSync(t.Context(), 200, []string{containerRoot}, "rep_200-0_1", nil))
	f.want("freeze, thaw")
	b.wantUnlocked(200)
}

func TestOfflineOperationsRefuseRunningContainer(t *testing.T) {
	b, f := containerFixture(t)
	f.running = true
	ctx := t.Context()
	_, reassign := b.PlanReassign(ctx, 200, disks.ReassignRequest{Disk: "mp0", Target: 210, TargetDisk: "mp0"})
	for want, err := range map[string]error{
		"only possible from a snapshot": b.Clone(ctx, 200, disks.CloneRequest{NewID: 201}, t.Logf),
		"of a running container":        b.Move(ctx, 200, disks.MoveRequest{Disk: "rootfs", Storage: "fast"}, t.Logf),
		"if CT is running":              b.Template(ctx, 200, "", t.Logf),
		"sauh ct snapshot 200": b.CheckExport(ctx, 200, disks.ExportRequest{
			Disk: "mp0", File: b.dir + "/x", Format: "raw",
		}),
		"sauh ct set 200 --delete mp0": reassign,
	} {
		testutil.WantErrorWith(t, err, model.ErrBusy, want)
	}
}

func TestUnsupportedContainerOperationsAreRefused(t *testing.T) {
	b, _ := containerFixture(t)
	b.guest(100)
	ctx := t.Context()
	reassign := func(disk string, target model.VMID) error {
		_, err := b.PlanReassign(ctx, 200, disks.ReassignRequest{Disk: disk, Target: target, TargetDisk: "mp1"})
		return err
	}
	for want, err := range map[string]error{
		"memory":             b.CheckSnapshot(ctx, 200, disks.SnapshotRequest{Name: "one", Memory: true}),
		"hibernated":         b.CheckSuspend(ctx, 200),
		"no rootdir":         b.CheckClone(ctx, 200, disks.CloneRequest{NewID: 201, Storage: "vms"}),
		"without its rootfs": reassign("rootfs", 210),
		"choose a CT":        reassign("mp0", 100),
	} {
		testutil.WantErrorWith(t, err, model.ErrInvalid, want)
	}
	b.files[200] += "mp1: /srv,mp=/srv\n"
	for _, err := range []error{
		b.CheckSnapshot(ctx, 200, disks.SnapshotRequest{Name: "one"}),
		b.CheckClone(ctx, 200, disks.CloneRequest{NewID: 201}), b.CheckTemplate(ctx, 200),
	} {
		testutil.WantErrorWith(t, err, model.ErrInvalid, "`sauh ct set 200 --delete mp1`")
	}
}

func TestTheCloneOfAContainerHasItsOwnIdentity(t *testing.T) {
	b, f := containerFixture(t)
	b.must(b.Clone(t.Context(), 200, disks.CloneRequest{NewID: 201, Storage: "fast"}, t.Logf))
	f.want("reset 201 (clone)")
	b.wantValue(201, "hostname", "CT201")
	b.wantValue(201, "net0", "name=eth0,bridge=vmbr0,hwaddr=BC:24:11:00:00:01,ip=dhcp")
	b.wantValue(201, "mp0", "fast:201/vm-201-disk-1.qcow2,mp=/data,size=1M")
	b.wantContent(201, 1)
	b.wantUnlocked(201)

	b.must(b.Template(t.Context(), 200, "", t.Logf))
	b.wantValue(200, "rootfs", "nas:200/base-200-disk-0.qcow2,size=1M")
	b.must(b.Clone(t.Context(), 200, disks.CloneRequest{NewID: 202, Set: map[string]string{"hostname": "two"}}, t.Logf))
	b.wantValue(202, "hostname", "two")
	b.wantContent(202, 1)

	f.failing = "reset 203 (clone)"
	if err := b.Clone(t.Context(), 200, disks.CloneRequest{NewID: 203}, t.Logf); err == nil || b.files[203] != "" {
		t.Errorf("a clone with its source's identity was kept: %v", err)
	}
	b.wantVolumeCount(203, 0)
}

func TestAContainersFileSystemGrowsWithItsVolume(t *testing.T) {
	b, f := containerFixture(t)
	b.must(b.Resize(t.Context(), 200, "rootfs", disks.Size{Bytes: 2 << 20}, t.Logf))
	f.want("grow " + containerRoot)
	b.wantValue(200, "rootfs", containerRoot+",size=2M")
	f.running = true
	b.must(b.Resize(t.Context(), 200, "mp0", disks.Size{Bytes: 2 << 20, More: true}, t.Logf))
	f.want("grow mp0 to 3145728")
	b.wantValue(200, "mp0", "nas:200/vm-200-disk-1.qcow2,mp=/data,size=3M")

	f.running = false
	b.files[201] = b.files[200]
	err := b.Resize(t.Context(), 200, "mp0", disks.Size{Bytes: 4 << 20}, t.Logf)
	testutil.WantErrorWith(t, err, model.ErrBusy, "is also in use as a disk of guest 201")
	f.want("")
}

func TestAContainersVolumeMovesToAnotherStorageAndContainer(t *testing.T) {
	b, _ := containerFixture(t)
	b.must(b.Move(t.Context(), 200, disks.MoveRequest{Disk: "mp0", Storage: "fast", Delete: true}, t.Logf))
	b.wantValue(200, "mp0", "fast:200/vm-200-disk-0.qcow2,mp=/data,size=1M")
	b.wantContent(200, 1)
	plan := testutil.Value(b.PlanReassign(t.Context(), 200, disks.ReassignRequest{
		Disk: "mp0", Target: 210, TargetDisk: "mp3",
	}))(t)
	volume := testutil.Value(b.Reassign(t.Context(), plan, t.Logf))(t)
	if got, want := plan.Value(volume), "fast:210/vm-210-disk-0.qcow2,mp=/data,size=1M"; got != want {
		t.Errorf("the target gets %q, want %q", got, want)
	}
	b.wantValue(200, "mp0", "")
}
