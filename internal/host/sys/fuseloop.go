//go:build linux

package sys

import (
	"errors"
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// AttachFUSELoop is [AttachDirectLoop] for the FUSE export of a QEMU storage daemon.
func AttachFUSELoop(path string, readOnly bool) (*os.File, error) {
	flag := os.O_RDWR
	if readOnly {
		flag = os.O_RDONLY
	}
	// Not os.OpenFile: Go's poller would send the daemon a request while it blocks the runtime.
	fd, err := unix.Open(path, flag|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open the export: %w", err)
	}
	file := os.NewFile(uintptr(fd), "the export")
	defer file.Close()
	if err := serializeRequests(fd); err != nil {
		return nil, fmt.Errorf("configure the export: %w", err)
	}
	return AttachDirectLoop(file)
}

// serializeRequests lets the kernel send the FUSE export of fd one request at a time. The export of QEMU 10.0 has one
// buffer, and reads the next request into it while it waits for the storage, which corrupts a write in progress.
func serializeRequests(fd int) error {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return err
	}
	control, err := CreateMount("fusectl", nil, 0)
	if err != nil {
		return err
	}
	defer control.Close()
	limit, err := unix.Openat(int(control.Fd()), strconv.Itoa(int(unix.Minor(st.Dev)))+"/max_background",
		unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	_, err = unix.Write(limit, []byte("1"))
	return errors.Join(err, unix.Close(limit))
}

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
