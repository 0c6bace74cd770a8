package disks_test

import (
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/storage"
)

func TestCopiesOfARunningGuestKeepToTheBandwidthLimit(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	path, format := b.path("nas:100/vm-100-disk-0.qcow2")
	b.io(path, format, "write -P 7 64k 960k")
	b.start(100)
	ctx := storage.WithBandwidth(t.Context(), 1<<20)
	wantThrottled := func(what string, run func() error) {
		began := time.Now()
		b.must(run())
		if took := time.Since(began); took < 600*time.Millisecond { // the first buffer is not delayed
			t.Errorf("%s copied 1 MiB at 1 MiB/s in %s", what, took)
		}
	}
	wantThrottled("the clone", func() error { return b.Clone(ctx, 100, disks.CloneRequest{NewID: 101}, t.Logf) })
	wantThrottled("the move", func() error {
		return b.Move(ctx, 100, disks.MoveRequest{Disk: "virtio0", Storage: "fast"}, t.Logf)
	})
	b.stop(100)
	b.wantContent(100, 1)
	b.wantContent(101, 1)
}
