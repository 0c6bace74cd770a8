package disks_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/agent/disks"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
)

// whileCopying returns a context that calls f once, when QEMU has begun to copy.
func whileCopying(t *testing.T, f func()) context.Context {
	called := false
	t.Cleanup(func() {
		if !called {
			t.Error("the copy reported no progress")
		}
	})
	return storage.WithProgress(t.Context(), func(int64, int64) {
		if !called {
			called = true
			f()
		}
	})
}

func TestACloneHasWhatTheGuestWroteDuringTheCopy(t *testing.T) {
	b := newBench(t)
	b.guest(100, storage.QCOW2, storage.Raw)
	b.start(100)
	b.must(b.Clone(whileCopying(t, func() { b.write(100, 10) }), 100, disks.CloneRequest{NewID: 101}, t.Logf))
	b.runs(100)
	b.write(100, 20)
	b.holds(101, 10)

	b.must(b.process(100).Execute(t.Context(), "stop", nil, nil))
	b.must(b.Clone(t.Context(), 100, disks.CloneRequest{NewID: 102}, t.Logf))
	if s, err := b.process(100).Status(t.Context()); err != nil || s.Running {
		t.Errorf("a paused guest is %+v after a clone, %v", s, err)
	}
	b.stop(100)
	b.holds(100, 20)
	b.holds(102, 20)
}

func TestACloneEndsAlthoughTheGuestWritesFasterThanTheCopy(t *testing.T) {
	b := newBench(t)
	b.guest(100, storage.QCOW2)
	path, format := b.path("nas:100/vm-100-disk-0.qcow2")
	b.io(path, format, "write -P 7 64k 192k")
	b.start(100)
	p, last := b.process(100), 0
	ctx := storage.WithProgress(storage.WithBandwidth(t.Context(), 256<<10), func(int64, int64) {
		if p.ClonePaused() {
			return
		}
		last = last%200 + 1
		line := fmt.Sprintf(`qemu-io -d /machine/peripheral/virtio0/virtio-backend "write -P %d 0 256k"`, last)
		b.must(p.Execute(t.Context(), "human-monitor-command", map[string]string{"command-line": line}, nil))
		if last == 200 {
			t.Fatal("the clone does not end")
		}
	})
	b.must(b.Clone(ctx, 100, disks.CloneRequest{NewID: 101}, t.Logf))
	b.runs(100)
	b.holds(101, last)
}

func TestAGuestKeepsWritingWhenItsClonesStorageIsFull(t *testing.T) {
	b := newBench(t)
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
	b.fail = func(what string) error {
		if what == "record a cloned disk" {
			_ = os.WriteFile(filepath.Join(path, "other"), make([]byte, 2<<20), 0o600) // fails when the storage is full
		}
		return nil
	}
	err = b.Clone(t.Context(), 100, disks.CloneRequest{NewID: 101, Storage: "small"}, t.Logf)
	if err == nil || !strings.Contains(err.Error(), "No space left") {
		t.Errorf("error %v", err)
	}
	b.runs(100)
	b.write(100, 10)
	b.stop(100)
	b.holds(100, 10)
	b.onlyVolumes(101, 0)
}

func TestTheNextAgentResumesAGuestThatACloneHadPaused(t *testing.T) {
	b := newBench(t)
	b.guest(100, storage.QCOW2)
	b.start(100)
	paused, killed, ended := make(chan struct{}), make(chan struct{}), make(chan struct{})
	p := b.process(100)
	ctx := storage.WithProgress(t.Context(), func(int64, int64) {
		if p.ClonePaused() {
			select {
			case paused <- struct{}{}:
			case <-killed:
			}
			<-killed
		}
	})
	go func() {
		defer close(ended)
		_ = b.Clone(ctx, 100, disks.CloneRequest{NewID: 101}, t.Logf)
	}()
	<-paused
	b.adopt(100)
	b.must(b.Settle(t.Context(), 100, t.Logf))
	b.runs(100)
	b.write(100, 10)
	b.stop(100)
	b.holds(100, 10)
	close(killed)
	<-ended
}
