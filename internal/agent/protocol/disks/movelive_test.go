package disks_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
)

func (b *fixture) move(id model.VMID, r disks.MoveRequest) {
	b.t.Helper()
	b.must(b.Move(b.t.Context(), id, r, b.t.Logf))
}

func (b *fixture) wantQEMURunning(id model.VMID) {
	b.t.Helper()
	if s, err := b.process(id).Status(b.t.Context()); err != nil || !s.Running {
		b.t.Errorf("guest %s is %+v, %v", id, s, err)
	}
}

func TestADiskMovesWhileItsGuestWrites(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2, storage.Raw)
	b.start(100)
	b.files[100] += "\n[PENDING]\nscsi0: nas:100/vm-100-disk-0.qcow2,iothread=1,size=1M\ndelete: virtio0\n"
	b.move(100, disks.MoveRequest{Disk: "virtio0", Storage: "fast", Format: storage.Raw, Delete: true})
	b.wantQEMURunning(100)
	b.write(100, 10)
	b.move(100, disks.MoveRequest{Disk: "virtio0", Storage: "nas", Format: storage.QCOW2, Delete: true})
	b.move(100, disks.MoveRequest{Disk: "virtio1", Storage: "fast", Format: storage.QCOW2})
	b.wantQEMURunning(100)
	b.write(100, 20)
	b.must(b.Resize(t.Context(), 100, "virtio0", disks.Size{Bytes: 2 << 20}, t.Logf))
	b.snapshot(100, "after", false) // fails if QEMU has other nodes than it is known to have
	b.stop(100)
	b.wantContent(100, 20)
	text := string(b.conf(100).Bytes())
	for _, want := range []string{
		"virtio0: nas:100/vm-100-disk-0.qcow2", "virtio1: fast:100/vm-100-disk-0.qcow2",
		"unused0: nas:100/vm-100-disk-1.raw", "scsi0: nas:100/vm-100-disk-0.qcow2,iothread=1,size=2M",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("no %q in\n%s", want, text)
		}
	}
	b.wantVolumeCount(100, 3)
}

// If the agent (the per-node daemon) dies before or after any write of the configuration, the restarted agent completes
// or undoes the move, and no write of the guest is lost.
func TestAgentCrashDuringADiskMoveLosesNoWrite(t *testing.T) {
	for _, when := range []string{
		"before record the new volume", "after record the new volume", "before record the new virtio0 volume",
		"after record the new virtio0 volume", "before remove the reference", "after remove the reference",
	} {
		t.Run(when, func(t *testing.T) {
			b := newFixture(t)
			b.guest(100, storage.QCOW2)
			b.start(100)
			b.write(100, 10)
			b.crashAt = when
			func() {
				defer func() {
					if recover() == nil {
						t.Error("the agent did not die")
					}
				}()
				_ = b.Move(t.Context(), 100, disks.MoveRequest{Disk: "virtio0", Storage: "fast", Delete: true}, t.Logf)
			}()
			b.adopt(100)
			b.must(b.Reconcile(t.Context(), 100, t.Logf))
			b.wantQEMURunning(100)
			if b.process(100).Moving() != nil {
				t.Error("the disk move is still running")
			}
			b.write(100, 20)
			b.snapshot(100, "after", false)
			moved := strings.Contains(string(b.conf(100).Bytes()), "virtio0: fast:")
			if want := when != "before record the new volume" && when != "after record the new volume" &&
				when != "before record the new virtio0 volume"; moved != want {
				t.Errorf("moved: %v", moved)
			}
			b.stop(100)
			b.wantContent(100, 20)
		})
	}
}

func TestAMoveThatFailsLeavesTheDiskWhereItIs(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.start(100)
	b.beforeWrite = func(what string) error {
		if strings.Contains(what, "record the new virtio0 volume") {
			return errors.New("no quorum")
		}
		return nil
	}
	err := b.Move(t.Context(), 100, disks.MoveRequest{Disk: "virtio0", Storage: "fast", Delete: true}, t.Logf)
	if err == nil || !strings.Contains(err.Error(), "no quorum") {
		t.Errorf("error %v", err)
	}
	b.wantQEMURunning(100)
	b.write(100, 10)
	b.stop(100)
	b.wantContent(100, 10)
	b.wantVolumeCount(100, 1)
}

func TestInterruptedMoveLeavesItsCopyAsUnusedDisk(t *testing.T) {
	for _, running := range []bool{false, true} {
		b := newFixture(t)
		if b.guest(100, storage.QCOW2); running {
			b.start(100)
		}
		b.crashAt = "before record the new" // the first write after the volume was created
		func() {
			defer func() { _ = recover() }()
			_ = b.Move(t.Context(), 100, disks.MoveRequest{Disk: "virtio0", Storage: "fast"}, t.Logf)
		}()
		b.wantVolumeCount(100, 2)
		if unused := b.conf(100).Unused(); len(unused) != 1 || !strings.HasPrefix(unused[0].Value, "fast:") {
			t.Errorf("running %t: the unused disks are %v", running, unused)
		}
	}
}

func TestAFailedMoveOfAStoppedGuestLeavesNoUnusedDisk(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.beforeWrite = func(what string) error {
		if strings.HasPrefix(what, "record the new virtio0 volume") {
			return errors.New("refused")
		}
		return nil
	}
	if b.Move(t.Context(), 100, disks.MoveRequest{Disk: "virtio0", Storage: "fast"}, t.Logf) == nil {
		t.Error("the move succeeded")
	}
	if b.wantVolumeCount(100, 1); len(b.conf(100).Unused()) > 0 {
		t.Errorf("the configuration is\n%s", b.conf(100).Bytes())
	}
}

func TestCopyIsKeptWhileTheGuestMayUseIt(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.beforeWrite = func(what string) error {
		if strings.HasPrefix(what, "record the new virtio0 volume") {
			return model.Errorf(model.ErrNoQuorum, "no answer")
		}
		return nil
	}
	err := b.Move(t.Context(), 100, disks.MoveRequest{Disk: "virtio0", Storage: "fast", Delete: true}, t.Logf)
	if !errors.Is(err, model.ErrNoQuorum) {
		t.Errorf("error %v", err)
	}
	b.wantVolumeCount(100, 2)
}

func TestADiskStaysWhereItIsIfTheOtherStorageGetsFull(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.Raw)
	path := filepath.Join(b.dir, "small")
	b.must(os.Mkdir(path, 0o755))
	if err := unix.Mount("tmpfs", path, "tmpfs", 0, "size=2m,mode=755"); err != nil {
		t.Skipf("needs to mount: %v", err)
	}
	t.Cleanup(func() { b.must(unix.Unmount(path, unix.MNT_DETACH)) })
	var err error
	b.storages["small"], err = dir.New(dir.Config{Name: "small", Path: path})
	b.must(err)
	file, format := b.path("nas:100/vm-100-disk-0.raw")
	b.io(file, format, "write -P 9 0 1M")
	b.start(100)
	b.beforeWrite = func(what string) error {
		if strings.Contains(what, "record the new volume") { // there was enough space until now
			b.must(os.WriteFile(filepath.Join(path, "other"), make([]byte, 1536<<10), 0o600))
		}
		return nil
	}
	err = b.Move(t.Context(), 100, disks.MoveRequest{Disk: "virtio0", Storage: "small", Delete: true}, t.Logf)
	if err == nil || !strings.Contains(err.Error(), "No space left") ||
		!strings.Contains(err.Error(), "virtio0 remains on nas:100/vm-100-disk-0.raw") {
		t.Errorf("error %v", err)
	}
	b.wantQEMURunning(100)
	b.write(100, 10)
	b.stop(100)
	b.wantContent(100, 10)
	b.wantVolumeCount(100, 1)
}

// roundingStorage rounds sizes up, as a volume group and ZFS do.
type roundingStorage struct{ *dir.Driver }

func (c roundingStorage) Allocate(ctx context.Context, a storage.Allocation) (storage.Volume, error) {
	a.Size = storage.RoundUp(a.Size, 4<<20)
	return c.Driver.Allocate(ctx, a)
}

func TestADiskIsCopiedToALongerVolumeWhileItsGuestWrites(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.Raw, storage.QCOW2)
	b.storages["fast"] = roundingStorage{b.storages["fast"].(*dir.Driver)}
	b.start(100)
	b.must(b.Clone(t.Context(), 100, disks.CloneRequest{NewID: 101, Storage: "fast"}, t.Logf))
	b.move(100, disks.MoveRequest{Disk: "virtio0", Storage: "fast", Delete: true})
	b.write(100, 10)
	b.stop(100)
	b.wantContent(100, 10)
	b.wantContent(101, 1)
}

// thinPool has space for a disk's data, but not for its zeroes.
type thinPool struct{ *dir.Driver }

func (p thinPool) Allocate(ctx context.Context, a storage.Allocation) (storage.Volume, error) {
	if a.Mirrored {
		return storage.Volume{}, storage.ErrNoSpace
	}
	return p.Driver.Allocate(ctx, a)
}

func TestALiveMoveDoesNotOverfillAThinPool(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.Raw)
	b.storages["fast"] = thinPool{b.storages["fast"].(*dir.Driver)}
	b.start(100)
	r := disks.MoveRequest{Disk: "virtio0", Storage: "fast", Delete: true}
	if err := b.Move(t.Context(), 100, r, t.Logf); !errors.Is(err, storage.ErrNoSpace) {
		t.Fatalf("got %v", err)
	}
	b.wantQEMURunning(100)
	b.wantVolumeCount(100, 1)
	b.must(b.Clone(t.Context(), 100, disks.CloneRequest{NewID: 101, Storage: "fast"}, t.Logf)) // it skips zeroes
	b.stop(100)
	b.move(100, r)
	b.wantContent(100, 1)
}

// lingeringClientStorage lists an exited client of its volumes, as Ceph does, for the first queries.
type lingeringClientStorage struct {
	*dir.Driver
	queries int
}

func (l *lingeringClientStorage) Watched(context.Context, string) (bool, error) {
	l.queries--
	return l.queries > 0, nil
}

func (l *lingeringClientStorage) Delete(ctx context.Context, volume string) error {
	if l.queries > 0 {
		return storage.ErrInUse
	}
	return l.Driver.Delete(ctx, volume)
}

func TestMoveRetriesDeletingSourceHeldByExitedClient(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.Raw)
	b.storages["nas"] = &lingeringClientStorage{b.storages["nas"].(*dir.Driver), 2}
	b.move(100, disks.MoveRequest{Disk: "virtio0", Storage: "fast", Delete: true})
	b.wantVolumeCount(100, 1)
}
