package disks_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/testutil"
)

func (b *fixture) wantRunning(id model.VMID) {
	b.t.Helper()
	if b.process(id) == nil {
		b.t.Fatal("the guest is stopped")
	}
	var s struct{ Status string }
	if b.must(b.process(id).Execute(b.t.Context(), "query-status", nil, &s)); s.Status != "running" {
		b.t.Errorf("the guest is %s", s.Status)
	}
	b.wantUnlocked(id)
}

func TestAGuestIsNotPausedWhileOneOfItsStoragesHangs(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	v := testutil.Value(b.storages["fast"].Allocate(t.Context(),
		storage.Allocation{VMID: 100, Format: storage.Raw, Size: 1 << 20}))(t)
	b.files[100] += fmt.Sprintf("virtio1: %s,size=1M\n", v.ID)
	b.start(100)
	hanging := "fast"
	b.Unresponsive = func(_ context.Context, names []string) []string {
		return slices.DeleteFunc(names, func(name string) bool { return name != hanging })
	}
	b.beforeWrite = func(what string) error { t.Errorf("%q was attempted", what); return nil }
	for what, err := range map[string]error{
		"snapshot":  b.Snapshot(t.Context(), 100, disks.SnapshotRequest{Name: "one"}, t.Logf),
		"hibernate": b.Suspend(t.Context(), 100, "", t.Logf),
	} {
		if !errors.Is(err, storage.ErrUnavailable) || !strings.Contains(err.Error(), "storage fast, which is not") {
			t.Errorf("%s: %v", what, err)
		}
	}
	b.wantRunning(100)
	hanging, b.beforeWrite = "", nil
	b.snapshot(100, "one", false)
	b.wantRunning(100)
}

func TestAHangingStorageOfAReadOnlyDriveDoesNotStopASnapshot(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	v := testutil.Value(b.storages["fast"].Allocate(t.Context(),
		storage.Allocation{VMID: 100, Format: storage.Raw, Size: 1 << 20}))(t)
	b.files[100] += fmt.Sprintf("virtio1: %s,ro=1,size=1M\n", v.ID)
	b.start(100)
	b.Unresponsive = func(_ context.Context, names []string) []string {
		return slices.DeleteFunc(names, func(name string) bool { return name != "fast" })
	}
	b.must(b.CheckResponsive(t.Context(), 100))
}

func TestSyncTimesOutOnHungQEMUAndLockIsClearedLater(t *testing.T) {
	testutil.Slow(t, "waits for QEMU's timeouts")
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.start(100)
	pid := b.process(100).Facts().PID
	err := b.SnapshotForSync(t.Context(), 100, nil, "rep_100-0_1", func(context.Context) error {
		return syscall.Kill(pid, syscall.SIGSTOP)
	})
	b.must(syscall.Kill(pid, syscall.SIGCONT))
	if err == nil || !strings.Contains(err.Error(), "sauh vm stop 100 --skiplock") {
		t.Errorf("got %v", err)
	}
	if wasPaused := b.conf(100).Lock(); wasPaused != disks.LockSnapshot {
		t.Errorf("the lock is %q", wasPaused)
	}
	b.must(b.Reconcile(t.Context(), 100, t.Logf))
	b.wantRunning(100)
}

// sendingStorage is like ZFS with a replication snapshot that is being sent.
type sendingStorage struct {
	*dir.Driver
	busy, deleted bool
}

func (*sendingStorage) RollsBackToNewestOnly() {}

func (s *sendingStorage) Snapshots(ctx context.Context, volume string) ([]string, error) {
	names, err := s.Driver.Snapshots(ctx, volume)
	if !s.deleted {
		names = append(names, "rep_100-0_1000")
	}
	return names, err
}

func (s *sendingStorage) DeleteSnapshot(context.Context, string, string) error {
	if s.busy {
		return model.Errorf(storage.ErrInUse, "dataset is busy")
	}
	s.deleted = true
	return nil
}

func TestARollbackInterruptsASyncOrLeavesTheGuestRunning(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.snapshot(100, "one", false)
	b.start(100)
	b.write(100, 9)
	pool := &sendingStorage{Driver: b.storages["nas"].(*dir.Driver), busy: true}
	b.storages["nas"] = pool
	if err := b.Rollback(t.Context(), 100, "one", false, t.Logf); !errors.Is(err, storage.ErrInUse) {
		t.Errorf("while another program sends: %v", err)
	}
	b.wantRunning(100)

	var done func()
	done, err := b.Arbiters.Of(100).BeginSync(func(error) {
		pool.busy = false
		done()
	})
	b.must(err)
	b.must(b.Rollback(t.Context(), 100, "one", false, t.Logf))
	b.wantContent(100, 1)
	b.wantUnlocked(100)
	if _, err := b.Arbiters.Of(100).BeginSync(func(error) {}); err != nil {
		t.Error("replication is still held")
	}
}

func TestVolumeInUsePreventsAPartialTemplate(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.start(100)
	b.running[101] = b.running[100] // a QEMU that is not the guest's
	delete(b.running, 100)
	if err := b.Template(t.Context(), 100, "", t.Logf); !errors.Is(err, storage.ErrInUse) || b.conf(100).Template() {
		t.Errorf("got %v, template: %v", err, b.conf(100).Template())
	}
}
