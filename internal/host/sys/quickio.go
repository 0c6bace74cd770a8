package sys

import (
	"cmp"
	"io"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// QuickIO reads and writes a non-blocking descriptor without announcing the system calls to Go's scheduler, which
// would wake other threads for them. It suits a process that does little else, because no goroutine runs meanwhile.
type QuickIO struct{ syscall.RawConn }

// Read implements io.Reader.
func (q QuickIO) Read(p []byte) (n int, err error) {
	var failed error
	err = q.RawConn.Read(func(fd uintptr) bool {
		n, failed = quickCall(unix.SYS_READ, fd, unsafe.Pointer(unsafe.SliceData(p)), len(p)) //nolint:gosec // a buffer
		//nolint:errorlint // an Errno
		return failed != unix.EAGAIN
	})
	if err = cmp.Or(err, failed); err == nil && n == 0 {
		err = io.EOF
	}
	return n, err
}

// WriteAll writes parts, of which there are at most 1024, with one system call if it can. It changes the slice.
func (q QuickIO) WriteAll(parts [][]byte) error {
	var failed error
	var few [8]unix.Iovec
	err := q.Write(func(fd uintptr) bool {
		for failed = nil; len(parts) > 0 && failed == nil; {
			vectors := few[:0]
			for _, p := range parts {
				vectors = append(vectors, unix.Iovec{Base: unsafe.SliceData(p)}) //nolint:gosec // a buffer
				vectors[len(vectors)-1].SetLen(len(p))
			}
			var n int
			//nolint:gosec // a buffer
			n, failed = quickCall(unix.SYS_WRITEV, fd, unsafe.Pointer(&vectors[0]), len(vectors))
			for ; len(parts) > 0 && n >= len(parts[0]); parts = parts[1:] {
				n -= len(parts[0])
			}
			if len(parts) > 0 {
				parts[0] = parts[0][n:]
			}
		}
		return failed != unix.EAGAIN //nolint:errorlint // an Errno
	})
	return cmp.Or(err, failed)
}

func quickCall(number, fd uintptr, buffer unsafe.Pointer, length int) (int, error) {
	for {
		switch n, _, errno := unix.RawSyscall(number, fd, uintptr(buffer), uintptr(length)); errno {
		case 0:
			return int(n), nil
		case unix.EINTR:
		default:
			return 0, errno
		}
	}
}
