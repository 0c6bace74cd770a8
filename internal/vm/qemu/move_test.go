package qemu

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/block"
)

// Both processes have the image open, and only the one that runs the guest holds its lock.
func TestMigrationTransfersImageLock(t *testing.T) {
	t.Run("opened by name", func(t *testing.T) { migrateWithSharedImage(t, 0o711) })
	t.Run("inherited", func(t *testing.T) { migrateWithSharedImage(t, 0o700) })
}

func migrateWithSharedImage(t *testing.T, mode os.FileMode) {
	b := newTestbed(t)
	if err := os.Chmod(b.runDir, mode); err != nil {
		t.Fatal(err)
	}
	source := b.start(t, b.spec(100))
	if err := source.Continue(t.Context()); err != nil {
		t.Fatal(err)
	}
	there := b
	there.runDir = filepath.Join(b.runDir, "there")
	if err := os.Mkdir(there.runDir, 0o711); err != nil {
		t.Fatal(err)
	}
	spec := there.spec(100)
	spec.Incoming = true
	group := filepath.Join(b.cgroup, "target")
	if err := sys.Cgroup(group).Create(); err != nil {
		t.Fatal(err)
	}
	target, err := Start(t.Context(), spec, group)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { target.Close() })
	migrateGuest(t, source, target)
	if err := target.Continue(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := source.Quit(t.Context()); err != nil {
		t.Fatal(err)
	}
	if s, err := target.Status(t.Context()); err != nil || !s.Running {
		t.Errorf("status of the target %+v, %v", s, err)
	}
	_, err = Start(t.Context(), b.spec(101), b.group(101))
	wantKind(t, err, model.ErrBusy, "in use")
}

// migrateGuest migrates a guest from source to target.
func migrateGuest(t *testing.T, source, target *Process) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	uri := map[string]any{"uri": "tcp:" + l.Addr().String()}
	l.Close()
	if err := target.Execute(t.Context(), "migrate-incoming", uri, nil); err != nil {
		t.Fatal(err)
	}
	if err := source.Execute(t.Context(), "migrate", uri, nil); err != nil {
		t.Fatal(err)
	}
	testutil.Eventually(t, "the source has sent everything", func() bool {
		var m struct {
			Status string `json:"status"`
			Error  string `json:"error-desc"`
		}
		if err := source.Execute(t.Context(), "query-migrate", nil, &m); err != nil || m.Status == "failed" {
			t.Fatal("the migration failed: ", m.Error, err)
		}
		return m.Status == "completed"
	})
	testutil.Eventually(t, "the target has received everything and waits", func() bool {
		s, err := target.Status(t.Context())
		return err == nil && !s.Running && s.Status != "inmigrate"
	})
}

func sizeOf(t *testing.T, p *Process, node string) int64 {
	t.Helper()
	size, err := block.Of(p).Size(t.Context(), node)
	if err != nil {
		t.Fatal(err)
	}
	return size
}

// LVM and ZFS round sizes up.
func TestADiskMovesToALongerVolume(t *testing.T) {
	b := newTestbed(t)
	p := b.start(t, b.spec(100))
	longer := filepath.Join(b.runDir, "longer.raw")
	if err := errors.Join(os.WriteFile(longer, nil, 0o600), os.Truncate(longer, 20<<20)); err != nil {
		t.Fatal(err)
	}
	to := p.Spec().Disks[0].WithImage("store:longer", longer, storage.Raw, storage.Features{})
	if err := p.BeginMove(t.Context(), to); err != nil {
		t.Fatal(err)
	}
	waited := false
	testutil.Eventually(t, "the disk is copied", func() bool {
		job, err := p.MoveJob(t.Context())
		waited = waited || job.Status == Synchronizing
		return err == nil && job.Status == "ready"
	})
	if !waited {
		t.Error("the guest waited for the new image from the start")
	}
	if err := p.HoldMove(t.Context()); err != nil {
		t.Fatal(err)
	}
	if exchanged, err := p.EndMove(t.Context()); !exchanged || err != nil {
		t.Fatal(exchanged, err)
	}
	if got := sizeOf(t, p, to.Node()); got != 20<<20 {
		t.Errorf("the guest has %d bytes of it", got)
	}
	if err := p.Execute(t.Context(), "block_resize", map[string]any{"node-name": to.Node(), "size": 24 << 20},
		nil); err != nil {
		t.Errorf("it does not grow: %v", err)
	}
}

func TestTheEFIDiskOfALinkedCloneMovesWithTheDataOfItsBase(t *testing.T) {
	b, ctx := newTestbed(t), t.Context()
	s, from := b.spec(100), qcow2Disk(t, b.runDir, true)
	from.ID, from.Bytes = efiDisk, 512<<10
	s.Disks = append(s.Disks, from)
	p := b.start(t, s)
	testutil.Must(t, p.Continue(ctx))
	file := filepath.Join(b.runDir, "moved.raw")
	testutil.Must(t, os.WriteFile(file, make([]byte, 1<<20), 0o600))
	testutil.Must(t, p.BeginMove(ctx, from.WithImage("store:moved", file, storage.Raw, storage.Features{})))
	testutil.Eventually(t, "the disk is copied", func() bool {
		return testutil.Value(p.MoveJob(ctx))(t).Status == block.Ready
	})
	testutil.Must(t, p.HoldMove(ctx))
	if !testutil.Value(p.EndMove(ctx))(t) || !testutil.Value(p.Status(ctx))(t).Running {
		t.Error("the guest does not run on the new image")
	}
	testutil.Must(t, tool(t, "qemu-io", "-rU", "-f", "raw", "-c", "read -P 9 0 4k", file))
}
