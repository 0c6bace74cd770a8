//go:build linux

package sys

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"
)

// HasLostLocks reports whether a process can no longer read a file on NFS, although a new descriptor can. Linux
// permanently fails all I/O on a descriptor once the server has dropped its locks, which a server may do when a client
// is unreachable for longer than its NFS lease. The call blocks while that file's server does not respond.
func HasLostLocks(pid int, path string) bool {
	var fs unix.Statfs_t
	path, err := filepath.EvalSymlinks(path)
	if err != nil || unix.Statfs(path, &fs) != nil || fs.Type != unix.NFS_SUPER_MAGIC {
		return false
	}
	pidfd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Close(pidfd) }()
	dir := fmt.Sprintf("/proc/%d/fd/", pid)
	entries, _ := os.ReadDir(dir) // a process that has exited has none
	for _, e := range entries {
		target, _ := os.Readlink(dir + e.Name()) // empty if it was closed meanwhile
		number, err := strconv.Atoi(e.Name())
		if err != nil || target != path {
			continue
		}
		if fd, err := unix.PidfdGetfd(pidfd, number, 0); err == nil {
			lost := onlyOldFails(func() error { return readUncached(fd) }, func() error { return readReopened(fd) })
			if _ = unix.Close(fd); lost {
				return true
			}
		}
	}
	return false
}

// onlyOldFails reports whether reads through the old descriptor always fail while those through a fresh one succeed. It
// alternates between them, so that a server with intermittent errors is not mistaken for lost locks.
func onlyOldFails(old, fresh func() error) bool {
	const rounds = 16
	for range rounds {
		if !errors.Is(old(), unix.EIO) || fresh() != nil {
			return false
		}
	}
	return true
}

func readUncached(fd int) error {
	const largestFolio = 2 << 20
	_ = unix.Fadvise(fd, 0, largestFolio, unix.FADV_DONTNEED) // without O_DIRECT, the page cache would answer
	_, err := unix.Pread(fd, make([]byte, 4096), 0)           // NFS needs no alignment for O_DIRECT
	return err
}

func readReopened(fd int) error {
	fresh, err := unix.Open(fmt.Sprint("/proc/self/fd/", fd), unix.O_RDONLY|unix.O_DIRECT|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fresh) }()
	return readUncached(fresh)
}
