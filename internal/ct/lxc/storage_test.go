package lxc

import (
	"context"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"

	fusefs "github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/testutil"
)

// faultyStorage is a storage with one image, whose requests a test can delay or fail.
type faultyStorage struct {
	fusefs.Inode

	image *os.File
	// before runs before each "read", "write" and "flush". It returns the request's error, or 0.
	before atomic.Pointer[func(request string) syscall.Errno]
}

// onFaultyStorage puts the image of m behind a faultyStorage.
func onFaultyStorage(tb testing.TB, m *Mount) *faultyStorage {
	tb.Helper()
	s := &faultyStorage{image: testutil.Value(os.OpenFile(m.Image.Path, os.O_RDWR, 0))(tb)}
	s.failWith("", 0)
	dir, root := tb.TempDir(), new(fusefs.Inode)
	server, err := fusefs.Mount(dir, root, &fusefs.Options{
		DirectMountStrict: true, MaxBackground: 128,
		OnAdd: func(ctx context.Context) {
			root.AddChild("image", root.NewPersistentInode(ctx, s, fusefs.StableAttr{}), false)
		},
	})
	testutil.Must(tb, err)
	tb.Cleanup(func() {
		_ = unix.Unmount(dir, unix.MNT_FORCE|unix.MNT_DETACH)
		server.Wait()
		s.image.Close()
	})
	m.Image.Path = filepath.Join(dir, "image")
	return s
}

func (s *faultyStorage) intercept(f func(request string) syscall.Errno) { s.before.Store(&f) }

func (s *faultyStorage) failWith(failing string, errno syscall.Errno) {
	s.intercept(func(request string) syscall.Errno {
		if request == failing {
			return errno
		}
		return 0
	})
}

func (s *faultyStorage) Getattr(_ context.Context, _ fusefs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	var st syscall.Stat_t
	err := syscall.Fstat(int(s.image.Fd()), &st)
	out.FromStat(&st)
	return fusefs.ToErrno(err)
}

func (s *faultyStorage) Setattr(
	ctx context.Context, f fusefs.FileHandle, in *fuse.SetAttrIn, out *fuse.AttrOut,
) syscall.Errno {
	if size, ok := in.GetSize(); ok && s.image.Truncate(int64(size)) != nil {
		return unix.EIO
	}
	return s.Getattr(ctx, f, out)
}

func (s *faultyStorage) Open(context.Context, uint32) (fusefs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_DIRECT_IO | fuse.FOPEN_PARALLEL_DIRECT_WRITES, 0
}

func (s *faultyStorage) Read(
	_ context.Context, _ fusefs.FileHandle, p []byte, at int64,
) (fuse.ReadResult, syscall.Errno) {
	if errno := (*s.before.Load())("read"); errno != 0 {
		return nil, errno
	}
	n, err := unix.Pread(int(s.image.Fd()), p, at)
	return fuse.ReadResultData(p[:max(n, 0)]), fusefs.ToErrno(err)
}

func (s *faultyStorage) Write(_ context.Context, _ fusefs.FileHandle, p []byte, at int64) (uint32, syscall.Errno) {
	if errno := (*s.before.Load())("write"); errno != 0 {
		return 0, errno
	}
	n, err := s.image.WriteAt(p, at)
	return uint32(n), fusefs.ToErrno(err)
}

func (s *faultyStorage) Fsync(context.Context, fusefs.FileHandle, uint32) syscall.Errno {
	return (*s.before.Load())("flush")
}
