package sys

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// IOUringWorks reports whether this process can create an io_uring. Many kernels have it but forbid it.
func IOUringWorks() bool {
	var params [120]byte // struct io_uring_params
	fd, _, errno := unix.Syscall(unix.SYS_IO_URING_SETUP, 1, uintptr(unsafe.Pointer(&params[0])), 0)
	return errno == 0 && unix.Close(int(fd)) == nil
}
