package disks_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/agent/protocol/arbiter"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// slowStorage takes an hour for a rollback or a deletion, and reports progress each minute unless it hangs.
type slowStorage struct {
	storage.Driver
	storage.Snapshotter
	hangs bool
}

func (s slowStorage) work(ctx context.Context) error {
	for range 60 {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Minute):
		}
		if !s.hangs {
			storage.ResetStallTimeout(ctx)
		}
	}
	return nil
}

func (slowStorage) Snapshots(context.Context, string) ([]string, error) { return []string{"one"}, nil }
func (s slowStorage) Rollback(ctx context.Context, _, _ string) error   { return s.work(ctx) }
func (s slowStorage) Delete(ctx context.Context, _ string) error        { return s.work(ctx) }

// slowFixture has the stopped guest 100 on a slowStorage, and uses no files.
func slowFixture(t *testing.T, hangs bool, conf string) *fixture {
	b := &fixture{t: t, files: map[model.VMID]string{100: conf}}
	b.Service = &disks.Service{
		Files: b, Guests: b, UserOf: b.userOf, Arbiters: new(arbiter.Guests),
		Storage: func(string) (storage.Driver, error) { return slowStorage{hangs: hangs}, nil },
	}
	return b
}

const withSnapshot = "virtio0: big:vm-100-disk-0\n\n[one]\nvirtio0: big:vm-100-disk-0\n"

func TestRollbackWithProgressNeverTimesOutAndIgnoresCancellation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := slowFixture(t, false, withSnapshot)
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Minute)
		defer cancel()
		var lines atomic.Value
		logf := func(format string, args ...any) { lines.Store(fmt.Sprintf(format, args...)) }
		b.must(b.Rollback(ctx, 100, "one", false, logf))
		b.wantUnlocked(100)
		if last := lines.Load().(string); !strings.Contains(last, "a rollback cannot be cancelled") {
			t.Errorf("the log ends with %q", last)
		}
	})
}

func TestAStalledRollbackKeepsItsLockAndNamesTheRemedy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := slowFixture(t, true, withSnapshot)
		err := b.Rollback(t.Context(), 100, "one", false, t.Logf)
		if err == nil || !strings.Contains(err.Error(), "no progress") ||
			!strings.Contains(err.Error(), "retry the rollback") {
			t.Errorf("got %v", err)
		}
		if lock := b.conf(100).Lock(); lock != disks.LockRollback {
			t.Errorf("the lock is %q", lock)
		}
	})
}

func TestDeletionDoesNotTimeOutWhileItMakesProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := slowFixture(t, false, "lock: clone\nsnapstate: prepare\nvirtio0: big:vm-100-disk-0\n")
		b.must(b.Reconcile(t.Context(), 100, t.Logf))
		if len(b.files) > 0 {
			t.Errorf("left: %v", b.files)
		}
	})
}

func TestMoveAndCloneOutlastABlockedQEMU(t *testing.T) {
	testutil.Slow(t, "blocks QEMU for longer than its usual timeouts")
	b := newFixture(t)
	b.guest(100, storage.Raw)
	b.start(100)
	continued := make(chan error, 2)
	block := func() {
		pid := b.process(100).PID()
		b.must(syscall.Kill(pid, syscall.SIGSTOP))
		time.AfterFunc(30*time.Second, func() { continued <- syscall.Kill(pid, syscall.SIGCONT) })
	}
	b.must(b.Move(whileCopying(t, block), 100, disks.MoveRequest{Disk: "virtio0", Storage: "fast"}, t.Logf))
	b.wantQEMURunning(100)
	b.must(b.Clone(whileCopying(t, block), 100, disks.CloneRequest{NewID: 101}, t.Logf))
	b.must(errors.Join(<-continued, <-continued))
	b.must(b.Reconcile(t.Context(), 100, t.Logf))
	b.wantNoCapture(100)
	b.stop(100)
	b.wantContent(100, 1)
	b.wantContent(101, 1)
}

func TestAMoveAndACloneOutlastATargetThatStalls(t *testing.T) {
	testutil.Slow(t, "freezes a file system for 30 seconds, twice")
	b := newFixture(t)
	b.guest(100, storage.Raw)
	file, format := b.path(b.conf(100).OwnDisks()[0].Value)
	b.io(file, format, "write -P 1 0 1M")
	target := filepath.Join(b.dir, "fast")
	const script = `mkfs.ext4 -q "$0.img" 32M && mount -o loop "$0.img" "$0"`
	if out, err := exec.Command("sh", "-c", script, target).CombinedOutput(); err != nil {
		t.Skipf("needs to mount an image: %v: %s", err, out)
	}
	t.Cleanup(func() { b.must(unix.Unmount(target, unix.MNT_DETACH)) })
	b.start(100)
	thawed := make(chan error, 1)
	stalling := func() context.Context {
		return storage.WithBandwidth(whileCopying(t, func() {
			b.must(exec.Command("fsfreeze", "--freeze", target).Run())
			time.AfterFunc(30*time.Second, func() { thawed <- exec.Command("fsfreeze", "--unfreeze", target).Run() })
		}), 256<<10)
	}
	b.must(errors.Join(b.Clone(stalling(), 100, disks.CloneRequest{NewID: 101, Storage: "fast"}, t.Logf), <-thawed))
	b.must(errors.Join(b.Move(stalling(), 100, disks.MoveRequest{Disk: "virtio0", Storage: "fast"}, t.Logf), <-thawed))
	b.wantQEMURunning(100)
	b.stop(100)
	for _, id := range []model.VMID{100, 101} {
		file, format = b.path(b.conf(id).OwnDisks()[0].Value)
		b.io(file, format, "read -P 1 0 1M")
	}
}

// flakyQuorum fails the next reads with a loss of quorum. lost is their number.
type flakyQuorum struct {
	*fixture
	lost atomic.Int32
}

func (f *flakyQuorum) Read(ctx context.Context, id model.VMID) (*pveconf.Guest, error) {
	if f.lost.Add(-1) >= 0 {
		return nil, model.ErrNoQuorum
	}
	return f.fixture.Read(ctx, id)
}

func TestAMoveOutlastsALossOfQuorum(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.Raw)
	b.start(100)
	files := &flakyQuorum{fixture: b}
	b.Files = files
	ctx := whileCopying(t, func() { files.lost.Store(1) })
	b.must(b.Move(ctx, 100, disks.MoveRequest{Disk: "virtio0", Storage: "fast"}, t.Logf))
}

func TestSavedMemoryIsFlushedBeforeHibernationIsRecorded(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.start(100)
	var cached unix.Cachestat_t
	unknown := errors.New("the guest was not hibernated")
	b.beforeWrite = func(what string) error {
		if what == "suspend" {
			path, _ := b.path(b.conf(100).SavedMemory().Volume)
			f := testutil.Value(os.Open(path))(t)
			defer f.Close()
			unknown = unix.Cachestat(uint(f.Fd()), &unix.CachestatRange{}, &cached, 0)
		}
		return nil
	}
	var phases []string
	var saved int64
	ctx := storage.WithPhases(t.Context(), func(phase string) { phases = append(phases, phase) })
	b.must(b.Suspend(storage.WithProgress(ctx, func(done, _ int64) { saved = done }), 100, "", t.Logf))
	if !slices.Contains(phases, model.PhaseSaveMemory) || saved == 0 {
		t.Errorf("reported %v and %d bytes", phases, saved)
	}
	if errors.Is(unknown, unix.ENOSYS) {
		t.Skip("needs cachestat(2) of Linux 6.5")
	}
	if unknown != nil || cached.Dirty+cached.Writeback > 0 {
		t.Errorf("the page cache has %+v, %v", cached, unknown)
	}
}

func TestAKilledCloneLeavesNoVolumeAndKeepsThoseOfAnEarlierGuest(t *testing.T) {
	b := newFixture(t)
	b.guest(101, storage.Raw)
	earlier := b.conf(101).OwnDisks()[0].Value
	delete(b.files, 101)
	b.guest(100, storage.QCOW2)
	b.crashAt = "before record a cloned disk"
	func() {
		defer func() {
			if recover() == nil {
				t.Error("the agent did not die")
			}
		}()
		_ = b.Clone(t.Context(), 100, disks.CloneRequest{NewID: 101}, t.Logf)
	}()
	dir := filepath.Join(b.dir, "nas/images/101")
	b.must(os.WriteFile(filepath.Join(dir, ".sauh-part-1"), nil, 0o600))
	b.RemovePartialCopies(t.Context(), 101, []string{"fast", "nas", "gone"}, t.Logf)
	b.must(b.Reconcile(t.Context(), 101, t.Logf))
	if left := testutil.Value(os.ReadDir(dir))(t); len(left) != 1 || left[0].Name() != storage.BaseName(earlier) {
		t.Errorf("left: %v, want only %s", left, earlier)
	}
}
