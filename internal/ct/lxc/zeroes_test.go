package lxc

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

const raceBlock, raceCluster, raceOffset = 4096, 64 << 10, 24 << 20

// linkedVolume returns a clone whose base has data only in the first block of the cluster at raceOffset.
func linkedVolume(t *testing.T) (Mount, *faultyStorage) {
	m := newVolume(t, "mp0", "/data")
	base := testutil.Value(os.OpenFile(m.Image.Path, os.O_RDWR, 0))(t)
	const punch = unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE
	testutil.Must(t, unix.Fallocate(int(base.Fd()), punch, raceOffset, raceCluster))
	testutil.Value(base.WriteAt(bytes.Repeat([]byte{9}, raceBlock), raceOffset))(t)
	testutil.Must(t, base.Close())
	m.Image = Image{base.Name() + ".qcow2", storage.QCOW2}
	create := exec.Command("qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", base.Name(), m.Image.Path)
	testutil.Must(t, create.Run())
	store := onFaultyStorage(t, &m)
	return m, store
}

// zeroDuringFirstWrite zeroes that block while the first write to its cluster copies it from the base. It uses
// the first of the fallocate modes that the device does not refuse.
func zeroDuringFirstWrite(t *testing.T, store *faultyStorage, loop string, modes ...uint32) {
	device := testutil.Value(os.OpenFile(loop, os.O_RDWR|unix.O_DIRECT, 0))(t)
	defer device.Close()
	memory := testutil.Value(unix.Mmap(-1, 0, raceCluster, unix.PROT_READ|unix.PROT_WRITE,
		unix.MAP_ANON|unix.MAP_PRIVATE))(t)
	defer func() { _ = unix.Munmap(memory) }()
	want := make([]byte, raceCluster)
	copy(want[2*raceBlock:], bytes.Repeat([]byte{7}, raceBlock))
	copy(memory, want)
	// Only the write of the cluster must reach the storage below, so its L2 table has to exist.
	testutil.Value(device.WriteAt(memory, raceOffset+2*raceCluster))(t)
	testutil.Must(t, device.Sync())

	held, release := make(chan struct{}), make(chan struct{})
	var first atomic.Bool
	store.intercept(func(request string) syscall.Errno {
		if request == "write" && !first.Swap(true) {
			close(held)
			<-release
		}
		return 0
	})
	written := make(chan error, 1)
	go func() {
		_, err := device.WriteAt(memory[2*raceBlock:][:raceBlock], raceOffset+2*raceBlock)
		written <- err
	}()
	select {
	case <-held:
	case err := <-written:
		close(release)
		t.Fatalf("the write did not reach the storage: %v", err)
	}
	// A correct zero write waits for the blocked write, which the test cannot observe. The delay only gives an
	// incorrect one time to overtake it.
	time.AfterFunc(300*time.Millisecond, func() { close(release) })
	var zeroed error
	for _, mode := range modes {
		zeroed = unix.Fallocate(int(device.Fd()), mode|unix.FALLOC_FL_KEEP_SIZE, raceOffset, raceBlock)
		if !errors.Is(zeroed, unix.EOPNOTSUPP) {
			break
		}
	}
	testutil.Must(t, errors.Join(<-written, zeroed))
	testutil.Value(device.ReadAt(memory, raceOffset))(t)
	if !bytes.Equal(memory, want) {
		t.Errorf("the zeroed block begins with %d, and the written one with %d", memory[0], memory[2*raceBlock])
	}
}

func TestALinkedCloneKeepsAZeroWriteDuringTheFirstWriteToItsCluster(t *testing.T) {
	for name, mode := range map[string]uint32{"punch": unix.FALLOC_FL_PUNCH_HOLE, "zero": unix.FALLOC_FL_ZERO_RANGE} {
		t.Run("running/"+name, func(t *testing.T) {
			s := newSpec(t)
			m, store := linkedVolume(t)
			p := start(t, s)
			mount := testutil.Value(p.addVolume(t.Context(), m))(t)
			device := testutil.Value(os.OpenFile(p.exports()[1].Loop, os.O_RDWR, 0))(t)
			defer device.Close()
			testutil.Must(t, errors.Join(mount.Close(), flush(t.Context(), device, false)))
			zeroDuringFirstWrite(t, store, device.Name(), mode)
		})
		t.Run("stopped/"+name, func(t *testing.T) {
			needVolumes(t)
			m, store := linkedVolume(t)
			e := volumeExport(t.TempDir(), m.Key, m.Image, false)
			testutil.Must(t, withDevice(t.Context(), e, func(e export, _ *os.File) error {
				// ext4 zeroes blocks by punching a hole, and the kernel falls back if that is refused.
				zeroDuringFirstWrite(t, store, e.Loop, mode, unix.FALLOC_FL_ZERO_RANGE)
				return nil
			}))
		})
	}
}

// QEMU's FUSE export reads the next request while a write waits for the storage. Before 10.0.9, both shared a buffer.
func TestConcurrentWritesToAStoppedContainersVolumeKeepTheirData(t *testing.T) {
	needVolumes(t)
	const writers, size = 32, 128 << 10
	e := volumeExport(t.TempDir(), "mp0", newImage(t, t.TempDir(), storage.QCOW2, "64M"), false)
	testutil.Must(t, withDevice(t.Context(), e, func(e export, _ *os.File) error {
		device := testutil.Value(os.OpenFile(e.Loop, os.O_RDWR|unix.O_DIRECT, 0))(t)
		defer device.Close()
		var wg sync.WaitGroup
		for n := range writers {
			memory := testutil.Value(unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE,
				unix.MAP_ANON|unix.MAP_PRIVATE))(t)
			wg.Go(func() {
				defer func() { _ = unix.Munmap(memory) }()
				want := bytes.Repeat([]byte{byte(n + 1)}, size)
				for offset := int64(n) * 2 * size; offset < 64<<20; offset += writers * 2 * size {
					copy(memory, want)
					_, err := device.WriteAt(memory, offset)
					if err == nil {
						_, err = device.ReadAt(memory, offset)
					}
					if err != nil || !bytes.Equal(memory, want) {
						t.Errorf("the write at %d is damaged: %v", offset, err)
						return
					}
				}
			})
		}
		wg.Wait()
		return nil
	}))
}
