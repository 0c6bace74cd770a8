package disks_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/protocol/arbiter"
	"sauh.dev/sauh/internal/agent/protocol/capture"
	"sauh.dev/sauh/internal/agent/protocol/dirty"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/worker"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// captureTwoExtents captures guest 100, whose disk of 64 MiB has 4 MiB of data at its start and in its middle.
func (b *fixture) captureTwoExtents() (*capture.Capture, backup.Request) {
	b.guest(100, storage.Raw)
	b.must(b.Resize(b.t.Context(), 100, "virtio0", disks.Size{Bytes: 64 << 20}, b.t.Logf))
	b.start(100)
	b.guestIO("write -P 1 0 4M")
	b.guestIO("write -P 2 32M 4M")
	c := b.capture(capture.Request{Fleecing: "fast"})
	if !c.Exports[firstDisk].Discard {
		b.t.Fatal("the export takes no discards")
	}
	return c, backup.Request{
		Exports: c.Exports,
		Type:    backup.VM, VMID: 100, Time: time.Now(), Disks: c.Disks,
		Files: map[string][]byte{backup.VMConfig: []byte("memory: 32\n")},
	}
}

func TestAScratchImageKeepsOnlyWhatTheBackupHasYetToRead(t *testing.T) {
	testutil.Slow(t, "starts QEMU")
	b := newFixture(t)
	c, request := b.captureTwoExtents()
	scratch, _ := b.path("fast:100/vm-100-fleece-0.raw")
	var usedMiB []int64
	overwrite := func(where string) {
		b.guestIO("write -P 9 " + where)
		var st syscall.Stat_t
		b.must(syscall.Stat(scratch, &st))
		usedMiB = append(usedMiB, st.Blocks*512>>20)
	}
	overwrite("0 2M")
	ctx := storage.WithProgress(t.Context(), func(done, _ int64) {
		if done == 33<<20 {
			overwrite("2M 30M")
			overwrite("35M 1M")
		}
	})
	at := backup.Location{Dump: filepath.Join(t.TempDir(), "dump")}
	res, err := worker.Local{}.Backup(ctx, at, request)
	b.must(err)
	if want := []int64{2, 0, 1}; !slices.Equal(usedMiB, want) {
		t.Errorf("the scratch image had %v MiB, want %v", usedMiB, want)
	}
	full := errors.New("the target is full")
	if err := c.Check(t.Context(), full); !errors.Is(err, full) {
		t.Errorf("a capture with discarded ranges counts as broken: %v", err)
	}
	b.must(c.End(t.Context(), true))
	b.wantNoCapture(100)

	file, want := filepath.Join(t.TempDir(), "restored.raw"), make([]byte, 64<<20)
	b.must(errors.Join(os.WriteFile(file, nil, 0o600), os.Truncate(file, 64<<20)))
	volumes := map[string]backup.Volume{firstDisk: {Path: file, Format: "raw"}}
	b.must(worker.Local{}.Restore(t.Context(), at, res.Info.Name, backup.RestoreRequest{Volumes: volumes}))
	copy(want, bytes.Repeat([]byte{1}, 4<<20))
	copy(want[32<<20:], bytes.Repeat([]byte{2}, 4<<20))
	if !bytes.Equal(testutil.Value(os.ReadFile(file))(t), want) {
		t.Error("the backup differs from the disk at the instant of the capture")
	}
	b.stop(100)
	b.wantContent(100, 9)
}

func TestADiscardedRangeIsNeverReadAgain(t *testing.T) {
	testutil.Slow(t, "starts QEMU")
	b := newFixture(t)
	c, request := b.captureTwoExtents()
	at := backup.Location{
		Repository: &backup.Repository{Password: "correct-horse", Cache: t.TempDir(), Path: t.TempDir()},
	}
	b.must(worker.Local{}.Init(t.Context(), at))
	ctx := backup.WithConfirm(t.Context(), func(context.Context) error { return backup.ErrCorrupt }) // repeats the pass
	if _, err := (worker.Local{}).Backup(ctx, at, request); !errors.Is(err, backup.ErrDiscarded) {
		t.Errorf("a repeated pass: %v", err)
	}
	b.must(c.End(t.Context(), false))

	c = b.capture(capture.Request{})
	image := b.connect(c.Exports[firstDisk])
	b.must(image.Trim(0, 4<<20))
	if _, err := image.Read(make([]byte, 512), 1<<20); err == nil {
		t.Error("QEMU serves a discarded range")
	}
	if err := image.Write(make([]byte, 512), 32<<20); err == nil {
		t.Error("QEMU lets the reader write")
	}
	b.must(c.End(t.Context(), false))
	b.stop(100)
	b.wantContent(100, 1)
}

// captureNode gives guest 100 a disk with that block node, captures it, and starts a write to its first cluster.
func (b *fixture) captureNode(node map[string]any) (*capture.Live, backup.Export) {
	ctx := b.t.Context()
	b.guest(100, storage.Raw)
	b.start(100)
	p := b.process(100)
	node["node-name"] = "faulty"
	b.must(p.Execute(ctx, "blockdev-add", node, nil))
	b.must(p.Execute(ctx, "device_add", map[string]any{
		"driver": "virtio-blk-pci", "id": "x", "drive": "faulty", "bus": "pci.0", "addr": "0xb",
		"cyls": 2, "heads": 16, "secs": 63, // QEMU would read the disk to guess them
	}, nil))
	space := testutil.Value(b.Scratch().Reserve(ctx, 100, "", b.t.Logf))(b.t)
	d := dirty.Disk{
		QEMU: p, Device: "virtio1", Object: "/machine/peripheral/x/virtio-backend", Node: "faulty",
		Socket: p.Spec().NBDSocket(), Scratch: space.For("nas:100/vm-100-disk-1.raw"),
	}
	view, err := dirty.Open(ctx, new(arbiter.Disks), []dirty.Disk{d}, "", func(
		begin func(context.Context) error,
	) error {
		return begin(ctx)
	})
	b.must(err)
	live := capture.Watch(ctx, view, space)
	b.t.Cleanup(func() {
		b.must(p.Kill(context.WithoutCancel(ctx))) // the write may still be waiting
		_ = live.End(context.WithoutCancel(ctx), false)
	})
	_, export, err := live.Export(0, d.Device)
	b.must(err)
	write := map[string]string{"command-line": "qemu-io -d " + d.Object + ` "aio_write 0 64k"`}
	b.must(p.Execute(ctx, "human-monitor-command", write, nil))
	return live, export
}

func TestACaptureOutlastsAStallOfTheGuestsStorage(t *testing.T) {
	testutil.Slow(t, "waits for a disk that takes 30 s to respond")
	b := newFixture(t)
	_, export := b.captureNode(map[string]any{"driver": "null-co", "size": 1 << 20, "latency-ns": 30 * time.Second})
	image := b.connect(export)
	if _, err := image.Read(make([]byte, 512), 512<<10); err != nil { // it returns after the copy for the write
		t.Fatal(err)
	}
	if _, err := image.Read(make([]byte, 512), 0); err != nil {
		t.Errorf("the capture has broken: %v", err)
	}
}

func TestAFailureOfTheGuestsStorageIsNotBlamedOnTheScratchImage(t *testing.T) {
	testutil.Slow(t, "starts QEMU")
	b := newFixture(t)
	live, export := b.captureNode(map[string]any{
		"driver": "blkdebug", "image": map[string]any{"driver": "null-co", "size": 1 << 20},
		"inject-error": []any{map[string]any{"event": "none", "iotype": "read", "sector": 100}},
	})
	image := b.connect(export)
	var err error
	testutil.Eventually(t, "the capture breaks", func() bool {
		_, err = image.Read(make([]byte, 512), 512<<10)
		return err != nil
	})
	testutil.WantErrorWith(t, live.Explain(t.Context(), err), model.ErrUnavailable, "check storage nas")
}
