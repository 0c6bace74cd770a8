package etcd

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// ErrDiskFull means that the member cannot run until its file system has free space. Its data is intact.
var ErrDiskFull = errors.New("the configuration store has no disk space")

// minFreeBytes is what a member needs to start: two log segments, a copy of a torn one, and growth of the database.
const minFreeBytes = 4 * walSegmentBytes

// DiskFull returns the error that matches [ErrDiskFull] for a data directory.
func DiskFull(dir string) error {
	return fmt.Errorf("%w: free at least %d MiB on the file system of %s", ErrDiskFull, minFreeBytes>>20, dir)
}

// freeBytes is what this process can still write to the file system on which dir is or will be created.
func freeBytes(dir string) (int64, error) {
	var st syscall.Statfs_t
	err := syscall.Statfs(dir, &st)
	if parent := filepath.Dir(dir); errors.Is(err, fs.ErrNotExist) && parent != dir {
		return freeBytes(parent)
	}
	switch {
	case err != nil:
		return 0, fmt.Errorf("free space of %s: %w", dir, err)
	case st.Files > 0 && st.Ffree == 0:
		return 0, nil
	case os.Geteuid() == 0: // root may use the reserved blocks
		return int64(st.Bfree) * st.Bsize, nil
	}
	return int64(st.Bavail) * st.Bsize, nil
}

// CheckSpace returns an error that matches [ErrDiskFull] if a member cannot start in dir for lack of space.
func CheckSpace(dir string) error {
	if free, err := freeBytes(dir); err == nil && free < minFreeBytes {
		return DiskFull(dir)
	}
	return nil
}
