package disks_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/vm/qemu"
)

// whileCopying returns a context that calls f once, when the copy has begun.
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

// mountSmall mounts a file system of sizeMiB on a new directory of the fixture.
func (b *fixture) mountSmall(name string, sizeMiB int) string {
	b.t.Helper()
	path := filepath.Join(b.dir, name)
	b.must(os.Mkdir(path, 0o755))
	if err := unix.Mount("tmpfs", path, "tmpfs", 0, fmt.Sprintf("size=%dm,mode=755", sizeMiB)); err != nil {
		b.t.Skipf("needs to mount: %v", err)
	}
	b.t.Cleanup(func() { b.must(unix.Unmount(path, unix.MNT_DETACH)) })
	return path
}

// fillUp takes all free space of a file system from mountSmall.
func fillUp(path string) {
	_ = os.WriteFile(filepath.Join(path, "other"), make([]byte, 8<<20), 0o600) // fails when it is full
}

// wantNoCapture checks that QEMU has no nodes of a capture, and that no scratch image remains.
func (b *fixture) wantNoCapture(id model.VMID) {
	b.t.Helper()
	var nodes json.RawMessage
	b.must(b.process(id).Execute(b.t.Context(), "query-named-block-nodes", map[string]bool{"flat": true}, &nodes))
	for _, left := range []string{"rep-", "cap-", "clone-", "sauh-pending", "sauh-asked", "sauh-changes"} {
		if strings.Contains(string(nodes), `"`+left) {
			b.t.Errorf("QEMU has %s: %s", left, nodes)
		}
	}
	if c := b.process(id).Capture(); c != (qemu.Capture{}) {
		b.t.Errorf("the process records %+v", c)
	}
	if files, _ := filepath.Glob(filepath.Join(b.ScratchDir, "*")); len(files) > 0 {
		b.t.Errorf("left behind: %v", files)
	}
}

func TestACloneHasTheDisksAsTheyWereAtItsStart(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2, storage.Raw)
	b.start(100)
	b.write(100, 5)
	b.must(b.Clone(whileCopying(t, func() { b.write(100, 10) }), 100, disks.CloneRequest{NewID: 101}, t.Logf))
	b.wantQEMURunning(100)
	b.wantNoCapture(100)
	b.write(100, 20)
	b.wantContent(101, 5)

	b.must(b.process(100).Execute(t.Context(), "stop", nil, nil))
	b.must(b.Clone(t.Context(), 100, disks.CloneRequest{NewID: 102}, t.Logf))
	if s, err := b.process(100).Status(t.Context()); err != nil || s.Running {
		t.Errorf("a paused guest is %+v after a clone, %v", s, err)
	}
	b.stop(100)
	b.wantContent(100, 20)
	b.wantContent(102, 20)
}

func TestAGuestKeepsWritingWhenItsClonesStorageIsFull(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.Raw)
	path := b.mountSmall("small", 2)
	var err error
	b.storages["small"], err = dir.New(dir.Config{Name: "small", Path: path})
	b.must(err)
	file, format := b.path("nas:100/vm-100-disk-0.raw")
	b.io(file, format, "write -P 9 0 1M")
	b.start(100)
	err = b.Clone(whileCopying(t, func() { fillUp(path) }), 100, disks.CloneRequest{NewID: 101, Storage: "small"},
		t.Logf)
	if !errors.Is(err, storage.ErrNoSpace) || !strings.Contains(err.Error(), "storage small is full") {
		t.Errorf("error %v", err)
	}
	b.wantQEMURunning(100)
	b.wantNoCapture(100)
	b.write(100, 10)
	b.stop(100)
	b.wantContent(100, 10)
	b.wantVolumeCount(101, 0)
}

func TestACancelledCloneReleasesItsSourceWhileTheCopyHangs(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.Raw)
	b.start(100)
	var cancel func()
	ctx, cancel := context.WithCancel(whileCopying(t, func() {
		b.write(100, 10)
		cancel()
		<-t.Context().Done()
	}))
	defer cancel()
	err := b.Clone(ctx, 100, disks.CloneRequest{NewID: 101}, func(string, ...any) {})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("error %v", err)
	}
	b.wantNoCapture(100)
	b.stop(100)
	b.wantContent(100, 10)
}
