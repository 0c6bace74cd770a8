package disks_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// cancellingStorage records its changes, and cancels the task in the middle of one of them.
type cancellingStorage struct {
	storage.Driver
	t       *testing.T
	have    []string
	changes []string
	during  string
	cancel  func()
}

func (s *cancellingStorage) change(ctx context.Context, what, volume string) error {
	what += " " + volume[len(volume)-1:]
	if s.changes = append(s.changes, what); what == s.during {
		s.cancel()
	}
	if ctx.Err() != nil {
		s.t.Errorf("%s was interrupted", what)
	}
	return ctx.Err()
}

func (*cancellingStorage) SnapshotMaker(context.Context, string) (storage.Maker, error) {
	return storage.ByQEMU, nil
}

func (s *cancellingStorage) Snapshots(context.Context, string) ([]string, error) { return s.have, nil }
func (*cancellingStorage) List(context.Context) ([]storage.Volume, error)        { return nil, nil }

func (s *cancellingStorage) Snapshot(ctx context.Context, volume, _ string) error {
	return s.change(ctx, "create", volume)
}

func (s *cancellingStorage) DeleteSnapshot(ctx context.Context, volume, _ string) error {
	return s.change(ctx, "delete", volume)
}

func (s *cancellingStorage) Rollback(ctx context.Context, volume, _ string) error {
	return s.change(ctx, "roll back", volume)
}

func (s *cancellingStorage) want(changes ...string) {
	s.t.Helper()
	if diff := cmp.Diff(changes, s.changes); diff != "" {
		s.t.Error(diff)
	}
}

const twoDisks = "virtio0: big:vm-100-disk-0\nvirtio1: big:vm-100-disk-1\n"

// cancellingFixture has the stopped guest 100 with two disks and the given snapshots. The context is the task's.
func cancellingFixture(
	t *testing.T, during string, snapshots ...string,
) (context.Context, *fixture, *cancellingStorage) {
	conf := twoDisks
	for _, name := range snapshots {
		conf += "\n[" + name + "]\n" + twoDisks
	}
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	b, s := slowFixture(t, false, conf), &cancellingStorage{t: t, have: snapshots, during: during, cancel: cancel}
	b.Storage = func(string) (storage.Driver, error) { return s, nil }
	b.Shared, b.Now = func(string) bool { return false }, time.Now
	return ctx, b, s
}

// wantCancelled checks that an operation was cancelled, and has left guest 100 unlocked with snapshots in these states.
func (b *fixture) wantCancelled(err error, states ...string) {
	b.t.Helper()
	if !errors.Is(err, context.Canceled) {
		b.t.Errorf("got %v, want a cancellation", err)
	}
	b.wantUnlocked(100)
	all, err := b.conf(100).Snapshots()
	b.must(err)
	if !slices.EqualFunc(all, states, func(s pveconf.Snapshot, state string) bool { return s.State == state }) {
		b.t.Errorf("the configuration is:\n%s", b.files[100])
	}
}

func TestACancelledSnapshotFinishesItsDiskAndIsUndone(t *testing.T) {
	for during, want := range map[string][]string{
		"create 0": {"create 0", "delete 0", "delete 1"},
		"create 1": {"create 0", "create 1", "delete 0", "delete 1"},
	} {
		t.Run(during, func(t *testing.T) {
			ctx, b, s := cancellingFixture(t, during)
			b.wantCancelled(b.Snapshot(ctx, 100, disks.SnapshotRequest{Name: "one"}, t.Logf))
			s.want(want...)
		})
	}
}

func TestACancelledSnapshotLeavesTheVMRunning(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.start(100)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	b.wantCancelled(b.Snapshot(ctx, 100, disks.SnapshotRequest{Name: "one"}, func(format string, args ...any) {
		if strings.HasPrefix(fmt.Sprintf(format, args...), "creating QEMU snapshot") {
			cancel()
		}
	}))
	b.wantQEMURunning(100)
	b.must(b.Snapshot(t.Context(), 100, disks.SnapshotRequest{Name: "one"}, t.Logf)) // the name is free in the image
}

func TestACancelledDeletionStopsBetweenDisksAndCanBeRepeated(t *testing.T) {
	for _, force := range []bool{false, true} {
		ctx, b, s := cancellingFixture(t, "delete 0", "one")
		b.wantCancelled(b.DeleteSnapshot(ctx, 100, "one", force, t.Logf), pveconf.SnapshotDelete)
		s.want("delete 0")
		if err := b.CheckRollback(t.Context(), 100, "one"); err == nil {
			t.Error("a partly deleted snapshot can be rolled back to")
		}
		b.must(b.DeleteSnapshot(t.Context(), 100, "one", force, t.Logf))
		if b.files[100] != twoDisks {
			t.Errorf("the configuration is:\n%s", b.files[100])
		}
	}
}

func TestADeletionThatIsCancelledAtItsLastDiskFinishes(t *testing.T) {
	ctx, b, _ := cancellingFixture(t, "delete 1", "one")
	b.must(b.DeleteSnapshot(ctx, 100, "one", false, t.Logf))
	if b.files[100] != twoDisks {
		t.Errorf("the configuration is:\n%s", b.files[100])
	}
}

func TestARollbackThatIsCancelledEarlyNeitherStopsTheVMNorChangesItsDisks(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.must(b.Snapshot(t.Context(), 100, disks.SnapshotRequest{Name: "one"}, t.Logf))
	b.write(100, 2)
	b.start(100)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	open := b.Storage
	calls := 0
	b.Storage = func(name string) (storage.Driver, error) {
		if calls++; calls == 2 { // after the checks
			cancel()
		}
		return open(name)
	}
	b.wantCancelled(b.Rollback(ctx, 100, "one", false, t.Logf), "")
	if b.process(100) == nil {
		t.Fatal("the guest was stopped")
	}
	b.stop(100)
	b.wantContent(100, 2)
}

func TestARollbackThatIsCancelledBeforeItsLockChangesNoDisk(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.must(b.Snapshot(t.Context(), 100, disks.SnapshotRequest{Name: "one"}, t.Logf))
	b.write(100, 2)
	b.start(100)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	b.Guests = cancelsAfterStop{b, cancel}
	b.wantCancelled(b.Rollback(ctx, 100, "one", false, t.Logf), "")
	b.wantContent(100, 2)
}

// cancelsAfterStop cancels the task as soon as it has stopped the guest.
type cancelsAfterStop struct {
	*fixture
	cancel func()
}

type cancellingProcess struct {
	disks.Process
	cancel func()
}

func (c cancelsAfterStop) Process(id model.VMID) (disks.Process, error) {
	p, err := c.fixture.Process(id)
	return cancellingProcess{p, c.cancel}, err
}

func (p cancellingProcess) End(ctx context.Context) error {
	defer p.cancel()
	return p.Process.End(ctx)
}

func TestARollbackThatHasChangedADiskFinishes(t *testing.T) {
	ctx, b, s := cancellingFixture(t, "roll back 0", "one")
	b.must(b.Rollback(ctx, 100, "one", false, t.Logf))
	s.want("roll back 0", "roll back 1")
	b.wantUnlocked(100)
}
