//go:build linux

package sys

import (
	"os"

	"golang.org/x/sys/unix"
)

// PunchesHoles reports whether the file system of a regular file can deallocate parts of it. It changes no data.
func PunchesHoles(path string) bool {
	fd, err := unix.Open(path, unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd) //nolint:errcheck // nothing was written
	var st unix.Stat_t
	return unix.Fstat(fd, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFREG &&
		unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, st.Size, int64(os.Getpagesize())) == nil
}
