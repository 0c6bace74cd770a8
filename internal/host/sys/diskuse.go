//go:build linux

package sys

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// ErrDiskClaimed means that the kernel or a program has a block device, or a partition of it, for its exclusive use.
var ErrDiskClaimed = errors.New("the device is in exclusive use")

// ClaimDisk opens a block device exclusively. It fails with ErrDiskClaimed if the device is mounted in any namespace,
// is swap, or is part of an active volume, RAID array or OpenZFS pool.
func ClaimDisk(path string, flag int) (*os.File, error) {
	f, err := os.OpenFile(path, flag|unix.O_EXCL, 0)
	if errors.Is(err, unix.EBUSY) {
		return nil, fmt.Errorf("%s: %w", path, ErrDiskClaimed)
	}
	return f, err
}

// ZeroDiskEnds overwrites up to n bytes at both ends of a block device that nothing has claimed.
func ZeroDiskEnds(path string, n int64) error {
	f, err := ClaimDisk(path, os.O_WRONLY)
	if err != nil {
		return err
	}
	defer f.Close()
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	n = min(n, size)
	return errors.Join(ZeroRange(f, 0, n), ZeroRange(f, size-n, n), f.Sync())
}

// DiskOpener returns a process that has the block device open, as "name (pid 12)", or "" if there is none. It only
// looks at files below /dev, so a file on a server that hangs does not block it.
func DiskOpener(path string) (string, error) {
	var want unix.Stat_t
	if err := unix.Stat(path, &want); err != nil {
		return "", &os.PathError{Op: "stat", Path: path, Err: err}
	}
	descriptors, err := filepath.Glob("/proc/[0-9]*/fd/*")
	if err != nil {
		return "", err
	}
	for _, fd := range descriptors {
		var st unix.Stat_t
		if target, _ := os.Readlink(fd); !strings.HasPrefix(target, "/dev/") || unix.Stat(fd, &st) != nil {
			continue // also one that was closed meanwhile
		}
		if st.Mode&unix.S_IFMT == unix.S_IFBLK && st.Rdev == want.Rdev {
			process := filepath.Dir(filepath.Dir(fd))
			name, _ := os.ReadFile(process + "/comm")
			return fmt.Sprintf("%s (pid %s)", strings.TrimSpace(string(name)), filepath.Base(process)), nil
		}
	}
	return "", nil
}
