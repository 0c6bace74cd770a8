package disks_test

import (
	"os/exec"
	"testing"
	"time"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// QEMU's main loop, and with it the VM, is blocked for the whole of each logged time.
func TestASnapshotOfALargeImageReadsAndWritesItsTablesOnce(t *testing.T) {
	testutil.Slow(t, "preallocates the tables of 512 GiB")
	const tables = 80 << 20 // 8 bytes in an L2 table and 2 in a refcount block for each cluster
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	path, _ := b.path(b.conf(100).OwnDisks()[0].Value)
	create := exec.CommandContext(t.Context(), "qemu-img", "create", "-f", "qcow2",
		"-o", "preallocation=metadata", path, "512G")
	if out, err := create.CombinedOutput(); err != nil {
		t.Fatal(err, string(out))
	}
	b.start(100)
	p := b.process(100)
	cycle := func(caches string) int64 {
		before, began := testutil.Value(sys.ProcessIO(p.PID()))(t), time.Now()
		b.snapshot(100, "one", false)
		created := time.Now()
		b.must(b.DeleteSnapshot(t.Context(), 100, "one", false, t.Logf))
		io := testutil.Value(sys.ProcessIO(p.PID()))(t) - before
		t.Logf("%s caches: creation %v, deletion %v, I/O counters %d MiB",
			caches, created.Sub(began), time.Since(created), io>>20)
		return io
	}
	if io := cycle("Sauh's"); io > 8*tables { // one read and two writes, each of which may be counted twice
		t.Errorf("the I/O counters rose by %d MiB", io>>20)
	}
	usual := map[string]any{
		"driver": "qcow2", "node-name": "drive-virtio0", "file": "file-virtio0",
		"cache": map[string]bool{"direct": true}, "l2-cache-size": 32 << 20, "refcount-cache-size": 256 << 10,
	}
	b.must(p.Execute(t.Context(), "blockdev-reopen", map[string]any{"options": []any{usual}}, nil))
	cycle("QEMU's default")
	b.wantRunning(100)
}
