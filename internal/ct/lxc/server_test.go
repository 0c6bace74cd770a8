package lxc

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/block"
)

// directFile creates a file in a volume for direct I/O, and returns it with aligned memory of its size.
func directFile(t *testing.T, p *Process, key string, size int) (*os.File, []byte) {
	t.Helper()
	f := testutil.Value(os.OpenFile(p.volumePath(key)+"/direct", os.O_CREATE|os.O_RDWR|unix.O_DIRECT, 0o600))(t)
	memory := testutil.Value(unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE))(t)
	t.Cleanup(func() { _, _ = f.Close(), unix.Munmap(memory) })
	testutil.Value(f.WriteAt(memory, 0))(t)
	testutil.Must(t, f.Sync())
	return f, memory
}

func TestAVolumeHasManyRequestsInFlight(t *testing.T) {
	const depth, stride = 32, 64 << 10 // the kernel must not merge them
	s := newSpec(t)
	store := onFaultyStorage(t, &s.Mounts[0])
	f, memory := directFile(t, start(t, s), "rootfs", depth*stride)
	var waiting atomic.Int32
	open := make(chan struct{})
	store.intercept(func(request string) syscall.Errno {
		if request == "read" {
			waiting.Add(1)
			<-open
		}
		return 0
	})
	var readers sync.WaitGroup
	defer readers.Wait()
	defer close(open)
	for i := range depth {
		readers.Go(func() {
			if _, err := f.ReadAt(memory[i*stride:][:4096], int64(i*stride)); err != nil {
				t.Error(err)
			}
		})
		// QEMU starts no worker thread while one is idle, so in a burst a read can wait for an earlier one to end.
		testutil.Eventually(t, "the read has reached the storage", func() bool { return int(waiting.Load()) > i })
	}
}

// Each writer owns a part of a file. The volume grows meanwhile, which replaces all connections to the storage daemon.
func TestParallelWritesSurviveErrorsAndReconnects(t *testing.T) {
	const writers, part = 16, 1 << 20
	s := newSpec(t)
	store := onFaultyStorage(t, &s.Mounts[0])
	p := start(t, s)
	f, memory := directFile(t, p, "rootfs", writers*part)
	var requests atomic.Int32
	store.intercept(func(string) syscall.Errno {
		if n := requests.Add(1); n < 200 && n%20 == 0 {
			return unix.EIO
		}
		return 0
	})
	var all sync.WaitGroup
	var stop atomic.Bool
	defer all.Wait()
	defer stop.Store(true)
	for w := range writers {
		all.Go(func() {
			source := rand.NewChaCha8([32]byte{byte(w)})
			for random := rand.New(source); !stop.Load(); {
				at := w*part + 4096*random.IntN(part/4096)
				data := memory[at:min(at+4096<<random.IntN(8), (w+1)*part)]
				_, _ = source.Read(data)
				if _, err := f.WriteAt(data, int64(at)); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for i := range 10 {
		testutil.Eventually(t, "the writes continue", func() bool { return requests.Load() > int32(i+1)*100 })
		testutil.Must(t, p.resize(t.Context(), p.exports()[0], int64(33+i)<<20))
	}
	stop.Store(true)
	all.Wait()
	testutil.Must(t, errors.Join(f.Sync(), f.Close(), p.Stop(t.Context(), 0)))
	s.Mounts[0].Image.Path = store.image.Name()
	if !bytes.Equal(readVolume(t, s.Mounts[0], "direct"), memory) {
		t.Error("the volume lacks the written data")
	}
}

func TestAContainerWaitsWhileItsStorageFails(t *testing.T) {
	s := newSpec(t)
	store := onFaultyStorage(t, &s.Mounts[0])
	p := start(t, s)
	wantOutput(t, p, "dd if=/bin/busybox of=/old count=64 conv=fsync", "")
	for _, c := range []struct {
		request, script string
		errno           syscall.Errno
	}{
		{"write", "echo one | dd of=/new conv=fsync", unix.ENOSPC},
		{"write", "echo two | dd of=/new conv=fsync,notrunc bs=4 seek=1", unix.ESTALE},
		{"flush", "echo end | dd of=/new conv=fsync,notrunc bs=4 seek=2", unix.EIO},
		{"read", "dd if=/old of=/dev/null bs=4096 iflag=direct", unix.EIO},
	} {
		store.failWith(c.request, c.errno)
		done := make(chan error, 1)
		go func() {
			_, err := shell(t, p, c.script)
			done <- err
		}()
		testutil.Eventually(t, "the "+c.request+" is held", func() bool {
			all := p.Faults()
			return len(all) == 1 && all[0].Held != nil && all[0].Held.NoSpace == (c.errno == unix.ENOSPC)
		})
		if len(done) > 0 {
			t.Fatalf("%s ended while its %s failed: %v", c.script, c.request, <-done)
		}
		store.failWith("", 0)
		testutil.Must(t, <-done)
		testutil.Eventually(t, "the fault has cleared", func() bool { return p.Faults() == nil })
	}

	store.failWith("write", unix.ENOSPC)
	testutil.WantErrorWith(t, p.WithRoot(func(root *os.File) error {
		return errors.Join(os.WriteFile(pathIn(root, "lost"), []byte("lost"), 0o600), root.Sync())
	}), storage.ErrNoSpace, "its storage is full")
	testutil.Must(t, errors.Join(p.Stop(t.Context(), hangTimeout/600), p.Cleanup()))
	_, err := tryStart(t, s)
	testutil.WantErrorWith(t, err, storage.ErrNoSpace, "rootfs: cannot write to")
	wantNothingLeft(t, s)
	store.failWith("", 0)
	wantOutput(t, start(t, s), "cat /new", "one\ntwo\nend")
}

func TestAFileSystemErrorIsAFaultUntilTheNextStart(t *testing.T) {
	s := newSpec(t)
	p := start(t, s)
	trigger := filepath.Join("/sys/fs/ext4", filepath.Base(p.exports()[0].Loop), "trigger_fs_error")
	testutil.Must(t, os.WriteFile(trigger, []byte("a test"), 0))
	wantOutput(t, p, "touch /file 2>/dev/null || echo refused", "refused")
	if all := p.Faults(); len(all) != 1 || !all[0].ReadOnly || all[0].Mount.Volume != "test:rootfs" {
		t.Errorf("the faults are %+v", all)
	}
	testutil.Must(t, errors.Join(p.Stop(t.Context(), hangTimeout), p.Cleanup()))
	p = start(t, s)
	if wantOutput(t, p, "touch /file", ""); p.Faults() != nil {
		t.Errorf("after a restart, the faults are %+v", p.Faults())
	}
}

func TestAnInterruptedResizeIsRepaired(t *testing.T) {
	p := start(t, newSpec(t))
	testutil.Must(t, block.Of(p).Unexport(t.Context(), p.exports()[0].name()))
	done := make(chan error, 1)
	go func() {
		_, err := shell(t, p, "echo text | dd of=/file conv=fsync")
		done <- err
	}()
	testutil.Eventually(t, "the missing export is detected", func() bool {
		all := p.Faults()
		return len(all) == 1 && all[0].Held.Unexported
	})
	testutil.Must(t, errors.Join(p.Reexport(t.Context()), <-done))
}

func TestAContainerDiesWithItsVolumeServer(t *testing.T) {
	s := newSpec(t)
	p := start(t, s)
	testutil.Must(t, unix.Kill(p.state.Server.PID, unix.SIGKILL))
	testutil.Must(t, errors.Join(p.Wait(testutil.Context(t, hangTimeout)), p.Cleanup()))
	wantNothingLeft(t, s)
}

// The ranges begin and end inside qcow2 clusters.
func TestZeroedRangesReadAsZeroesAndKeepTheirNeighbors(t *testing.T) {
	p := start(t, newSpec(t))
	for i, format := range []storage.Format{storage.Raw, storage.QCOW2} {
		m := newVolume(t, fmt.Sprint("mp", i), "/data")
		image := Image{m.Image.Path + ".copy", format}
		testutil.Must(t, exec.Command("qemu-img", "convert", "-O", string(format), m.Image.Path, image.Path).Run())
		m.Image = image
		mount := testutil.Value(p.addVolume(t.Context(), m))(t)
		listed := []pveconf.Mount{{Key: "rootfs"}}
		testutil.WantErrorWith(t, p.CheckListed(listed), model.ErrBusy, "uses "+m.Key)
		device := testutil.Value(os.OpenFile(p.exports()[1].Loop, os.O_RDWR, 0))(t)
		testutil.Must(t, errors.Join(mount.Close(), flush(t.Context(), device, false)))
		want := bytes.Repeat([]byte{7}, 4<<20)
		testutil.Value(device.WriteAt(want, 0))(t)
		testutil.Must(t, device.Sync())
		for _, c := range []struct{ mode, offset, length int64 }{
			{unix.FALLOC_FL_PUNCH_HOLE, 4096, 8192},
			{unix.FALLOC_FL_PUNCH_HOLE, 60 << 10, 8192},
			{unix.FALLOC_FL_PUNCH_HOLE, 100 << 10, 1 << 20},
			{unix.FALLOC_FL_ZERO_RANGE, 2<<20 + 4096, 1 << 20},
		} {
			mode := uint32(c.mode) | unix.FALLOC_FL_KEEP_SIZE
			err := unix.Fallocate(int(device.Fd()), mode, c.offset, c.length)
			if err == nil {
				clear(want[c.offset:][:c.length])
			} else {
				t.Errorf("%s: %+v: %v", format, c, err)
			}
		}
		testutil.Must(t, errors.Join(device.Sync(), device.Close(), p.dropVolume(t.Context(), m.Key)))
		content := filepath.Join(t.TempDir(), "content")
		testutil.Must(t, exec.Command("qemu-img", "convert", image.Path, content).Run()) // it needs the image's lock
		if got := testutil.Value(os.ReadFile(content))(t); !bytes.Equal(got[:len(want)], want) {
			t.Errorf("the %s image has the wrong content", format)
		}
	}
}
