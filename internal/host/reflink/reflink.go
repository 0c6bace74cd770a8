// Package reflink takes point-in-time clones of files on XFS, and finds where two of them differ without reading them.
//
// It relies on one invariant: XFS never overwrites a block that two files share. So where two clones have the same
// physical block, they have the same content.
//
// Btrfs is not supported. Its extent map does not identify compressed blocks, and before Linux 6.15 it records wrong
// checksums if a loop device's pages change during direct I/O.
package reflink

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"unsafe"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
)

// Supported reports whether dir is on XFS with reflinks, and writable.
func Supported(dir string) bool {
	var fs unix.Statfs_t
	if unix.Statfs(dir, &fs) != nil || fs.Type != unix.XFS_SUPER_MAGIC {
		return false
	}
	empty, err := createUnnamed(dir)
	if err != nil {
		return false
	}
	defer empty.Close()
	return sys.Reflink(empty, empty) == nil
}

func createUnnamed(dir string) (*os.File, error) {
	return os.OpenFile(dir, unix.O_TMPFILE|os.O_RDWR, 0o600)
}

// Clone returns a file with the content of another. It has no name, so its space is freed when the last process closes
// it, and after a crash. If the original is being written, the clone is consistent only after an [Update] while it is
// not.
func Clone(path string) (*os.File, error) {
	clone, err := createUnnamed(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	if _, err := Update(clone, path); err != nil {
		return nil, errors.Join(err, clone.Close())
	}
	return clone, nil
}

// Update gives a clone the current content of its original, and returns the ranges that may have changed. Sharing an
// extent takes many times longer than comparing it, so this is much faster than a new clone of a fragmented file.
func Update(clone *os.File, path string) ([]Range, error) {
	const step = 16 << 20 // writes to the original wait during each step
	src, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer src.Close()
	info, err := src.Stat()
	if err != nil {
		return nil, err
	}
	if err := clone.Truncate(info.Size()); err != nil {
		return nil, err
	}
	ranges, err := Changes(clone, src, Grain)
	if err != nil {
		return nil, err
	}
	for _, r := range ranges {
		for at, end := uint64(r.Offset), uint64(r.Offset+r.Length); at < end; at += step {
			part := unix.FileCloneRange{Src_fd: int64(src.Fd()), Src_offset: at, Dest_offset: at}
			part.Src_length = min(step, end-at)
			if err := unix.IoctlFileCloneRange(int(clone.Fd()), &part); err != nil {
				return nil, fmt.Errorf("reflink %s: %w", path, err)
			}
		}
	}
	return ranges, nil
}

// Replace puts a clone in the place of a file that is not being written, so that those who have the file open no longer
// affect what is at its path.
func Replace(path string) error {
	clone, err := Clone(path)
	if err != nil {
		return err
	}
	defer clone.Close()
	// The next call removes this name if a crash leaves it.
	temporary := filepath.Join(filepath.Dir(path), "."+filepath.Base(path)+".new")
	_ = os.Remove(temporary)
	if err := Link(clone, path, temporary); err != nil {
		return err
	}
	return os.Rename(temporary, path) // XFS commits it before any later fsync of the file
}

// Link flushes a clone, and gives it a new name and the owner and mode of its original.
func Link(clone *os.File, original, name string) error {
	info, err := os.Stat(original)
	if err != nil {
		return err
	}
	if err := errors.Join(clone.Chmod(info.Mode().Perm()), sys.SameOwner(clone, info), clone.Sync()); err != nil {
		return err
	}
	return unix.Linkat(unix.AT_FDCWD, Path(clone), unix.AT_FDCWD, name, unix.AT_SYMLINK_FOLLOW)
}

// Grain is the unit of the ranges that [Update] returns, in bytes: the largest block size of XFS.
const Grain = 64 << 10

// Extents returns the number of extents of a file, or 0 if that is unknown. It does not read the extent map.
func Extents(path string) int {
	const fsIocGetXattr = 0x801c581f
	var attr struct {
		_, _, extents uint32
		_             [4]uint32
	}
	if f, err := os.Open(path); err == nil {
		_, _, _ = unix.Syscall(unix.SYS_IOCTL, f.Fd(), fsIocGetXattr, uintptr(unsafe.Pointer(&attr)))
		f.Close()
	}
	return int(attr.extents)
}

// Path returns a name by which root can open f while this process keeps it open.
func Path(f *os.File) string { return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), f.Fd()) }
