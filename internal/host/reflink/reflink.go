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

// Clone returns the content of a file at one instant; writes to the file wait meanwhile. The clone has no name, so its
// space is freed when the last process closes it, and after a crash.
func Clone(path string) (*os.File, error) {
	src, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer src.Close()
	dst, err := createUnnamed(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	if err := sys.Reflink(dst, src); err != nil {
		return nil, errors.Join(err, dst.Close())
	}
	return dst, nil
}

// Path returns a name by which root can open f while this process keeps it open.
func Path(f *os.File) string { return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), f.Fd()) }
