//go:build vm

package nfs

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/moby/sys/mountinfo"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nfs"
)

func TestChangesOfAnotherNodeAreVisibleAtOnce(t *testing.T) {
	export := newExport(t)
	one, two := open(t, export, ""), open(t, export, secondClient)
	count := func(want int) {
		t.Helper()
		if vs, err := two.List(t.Context()); err != nil || len(vs) != want {
			t.Fatalf("the other node sees %v, %v, want %d", vs, err, want)
		}
	}
	count(0)
	var ids []string
	for n := range 5 {
		ids = append(ids, allocate(t, one, units.MiB))
		count(n + 1)
	}
	if err := one.Delete(t.Context(), ids[0]); err != nil {
		t.Fatal(err)
	}
	if _, err := two.Attach(t.Context(), ids[0]); !errors.Is(err, storage.ErrNotFound) {
		t.Errorf("a deleted volume: %v", err)
	}
}

func allocate(t *testing.T, d storage.Driver, size int64) (volid string) {
	t.Helper()
	v, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: size})
	if err != nil {
		t.Fatal(err)
	}
	return v.ID
}

func TestConcurrentMountsMountOnce(t *testing.T) {
	path, export := filepath.Join(t.TempDir(), "mnt"), newExport(t)
	defer unmount(t, path)
	var wg sync.WaitGroup
	for range 10 {
		d, err := nfs.New(nfs.Config{
			Name: "store", Server: "localhost", Export: export, Path: path, Options: "rw,noatime,nconnect=2",
		})
		if err != nil {
			t.Fatal(err)
		}
		for range 3 {
			wg.Go(func() {
				if err := d.Activate(t.Context()); err != nil {
					t.Error(err)
				}
			})
		}
	}
	wg.Wait()
	mounts, err := mountinfo.GetMounts(func(m *mountinfo.Info) (skip, stop bool) { return m.Mountpoint != path, false })
	if n := len(mounts); n != 1 || err != nil {
		t.Errorf("mounted %d times, %v", n, err)
	}
}

// image opens a volume as a guest's disk.
func image(t *testing.T, d storage.Driver, volid string) *os.File {
	t.Helper()
	image, err := d.Attach(t.Context(), volid)
	if err != nil {
		t.Fatal(err)
	}
	f, err := os.OpenFile(image.Path, os.O_RDWR|syscall.O_DIRECT|syscall.O_DSYNC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close() })
	return f
}

// page returns a buffer that is aligned for O_DIRECT.
func page(t *testing.T) []byte {
	t.Helper()
	b, err := unix.Mmap(-1, 0, 4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestUnresponsiveServerBlocksNoCallerAndLosesNoWrite(t *testing.T) {
	const silence = 4 * time.Second
	l := newProxy(t)
	d := open(t, newExport(t), "port="+l.port)
	disk := image(t, d, allocate(t, d, units.MiB))
	l.blocked.Lock()
	cut := time.Now()
	written := make(chan error, 1)
	go func() { // the guest
		_, err := disk.WriteAt(page(t), 0)
		written <- err
	}()
	for time.Since(cut) < silence {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		_, err := d.List(ctx) // must return while the server is still unresponsive
		cancel()
		if !errors.Is(err, storage.ErrUnreachable) || !strings.Contains(err.Error(), "is not responding") {
			t.Errorf("List: %v", err)
		}
	}
	stacks := make([]byte, 1<<20)
	if left := strings.Count(string(stacks[:runtime.Stack(stacks, true)]), "internal/storage/"); left > 0 {
		t.Errorf("%d calls still wait for the server", left)
	}
	select {
	case err := <-written:
		t.Errorf("the guest's write returned while the server was unresponsive: %v", err)
	default:
	}
	l.blocked.Unlock()
	if err := <-written; err != nil {
		t.Errorf("the guest's write: %v", err)
	}
	if vs, err := d.List(t.Context()); err != nil || len(vs) != 1 {
		t.Errorf("afterwards: %v, %v", vs, err)
	}
	_ = disk.Close()
}

func TestAFullServerLeavesNothingBehind(t *testing.T) {
	d := open(t, "/small", "")
	_, err := d.ReceiveFile(t.Context(), storage.File{Content: storage.ISO, Name: "large.iso"},
		bytes.NewReader(make([]byte, 20*units.MiB)))
	if !errors.Is(err, storage.ErrNoSpace) {
		t.Errorf("got %v", err)
	}
	if c, err := d.Capacity(t.Context()); err != nil || c.Used > units.MiB {
		t.Errorf("left behind: %+v, %v", c, err)
	}
}

// takeLock locks an image as QEMU does for an exclusive writer. It takes shared locks to announce writing (byte 101)
// and to forbid other writers (byte 201), and then tests for conflicting locks (block/file-posix.c).
func takeLock(disk *os.File) error {
	for _, step := range []struct {
		command, kind int
		at            int64
	}{
		{unix.F_OFD_SETLK, unix.F_RDLCK, 101},
		{unix.F_OFD_SETLK, unix.F_RDLCK, 201},
		{unix.F_OFD_GETLK, unix.F_WRLCK, 201},
		{unix.F_OFD_GETLK, unix.F_WRLCK, 101},
	} {
		l := unix.Flock_t{Type: int16(step.kind), Start: step.at, Len: 1}
		if err := unix.FcntlFlock(disk.Fd(), step.command, &l); err != nil {
			return err
		}
		if step.command == unix.F_OFD_GETLK && l.Type != unix.F_UNLCK {
			return syscall.EAGAIN
		}
	}
	return nil
}

// This is what prevents two writers: once a node has the image's lock, the server rejects writes from the previous
// holder.
func TestLockTakeoverStopsThePreviousWriter(t *testing.T) {
	l, export := newProxy(t), newExport(t)
	first, second := open(t, export, "port="+l.port), open(t, export, secondClient)
	id := allocate(t, first, units.MiB)
	mine, theirs := image(t, first, id), image(t, second, id)
	if err := takeLock(mine); err != nil {
		t.Fatal(err)
	}
	if err := takeLock(theirs); !errors.Is(err, syscall.EAGAIN) {
		t.Fatalf("the lock was granted twice: %v", err)
	}
	l.blocked.Lock()
	cut := time.Now()
	late := make(chan error, 1)
	go func() {
		b := page(t)
		b[0] = 1
		_, err := mine.WriteAt(b, 0)
		late <- err
	}()
	for takeLock(theirs) != nil && time.Since(cut) < 18*lease {
		<-time.After(200 * time.Millisecond)
	}
	t.Logf("the lock was free after %v", time.Since(cut))
	b := page(t)
	b[0] = 2
	if _, err := theirs.WriteAt(b, 0); err != nil {
		t.Errorf("the second node's write: %v", err)
	}
	l.blocked.Unlock()
	if err := <-late; !errors.Is(err, syscall.EIO) {
		t.Errorf("the late write: %v", err)
	}
	if _, err := theirs.ReadAt(b, 0); err != nil || b[0] != 2 {
		t.Errorf("the image has the late write: %d, %v", b[0], err)
	}
	_, _ = mine.Close(), theirs.Close()
}

// With a read-only export, the server rejects a node's writes even to open files.
func TestAnExportThatIsMadeReadOnlyStopsAWriter(t *testing.T) {
	d := open(t, "/squashed", "")
	if err := export(exported+"/squashed", squashed, usual); err != nil {
		t.Fatal(err)
	}
	disk := image(t, d, allocate(t, d, 64*units.KiB))
	if _, err := disk.WriteAt(page(t), 0); err != nil {
		t.Fatal(err)
	}
	if err := export(exported+"/squashed", squashed, usual|readOnly); err != nil {
		t.Fatal(err)
	}
	if _, err := disk.WriteAt(page(t), 0); !errors.Is(err, syscall.EROFS) {
		t.Errorf("a write after that: %v", err)
	}
	_ = disk.Close()
}

func TestMountFailuresAreReported(t *testing.T) {
	here := newExport(t)
	err := errors.Join(os.MkdirAll(exported+"/squashed/closed/nas", 0o700),
		export(exported+"/squashed", squashed, usual|rootSquash))
	if err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct{ export, options, want string }{
		{"/none", "", "the server does not export /none to this node"},
		{"/squashed/closed/nas", "", "the server denied this node access to /squashed/closed/nas"},
		{here, "sometimes", "Unknown parameter 'sometimes'"},
		{here, "rsize=much", "rsize"},
		{here, "port=9", "does not serve NFS on port 9"},
	} {
		err := open(t, test.export, test.options).Activate(t.Context())
		if !errors.Is(err, storage.ErrUnreachable) || !strings.Contains(err.Error(), test.want) {
			t.Errorf("%s with %q: %v", test.export, test.options, err)
		}
	}
}
