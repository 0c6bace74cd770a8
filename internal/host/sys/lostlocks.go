//go:build linux

package sys

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// HasLostLocks reports whether a process has a locked file that it can no longer read, although a new descriptor can.
// Linux fails all I/O on a descriptor for good once an NFS server has dropped its locks, which a server may do when a
// client is silent for longer than its lease. The call blocks while the server does not respond.
func HasLostLocks(pid int) bool {
	pidfd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Close(pidfd) }()
	entries, _ := os.ReadDir(fmt.Sprintf("/proc/%d/fdinfo", pid)) // a process that has exited has none
	for _, e := range entries {
		info, _ := os.ReadFile(fmt.Sprintf("/proc/%d/fdinfo/%s", pid, e.Name())) // empty if it was closed meanwhile
		number, err := strconv.Atoi(e.Name())
		if err != nil || !bytes.Contains(info, []byte("OFDLCK")) {
			continue
		}
		if fd, err := unix.PidfdGetfd(pidfd, number, 0); err == nil {
			lost := readsOnlyWhenReopened(fd)
			if _ = unix.Close(fd); lost {
				return true
			}
		}
	}
	return false
}

func readsOnlyWhenReopened(fd int) bool {
	var fs unix.Statfs_t
	if unix.Fstatfs(fd, &fs) != nil || fs.Type != unix.NFS_SUPER_MAGIC {
		return false
	}
	fresh, err := unix.Open(fmt.Sprint("/proc/self/fd/", fd), unix.O_RDONLY|unix.O_DIRECT|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Close(fresh) }()
	block := make([]byte, 4096) // NFS needs no alignment for O_DIRECT
	if _, err := unix.Pread(fresh, block, 0); err != nil {
		return false
	}
	_ = unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED) // without O_DIRECT, the page cache would answer
	_, err = unix.Pread(fd, block, 0)
	return errors.Is(err, unix.EIO)
}
