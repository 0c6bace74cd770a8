//go:build linux

package sys

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// blkZeroOut is BLKZEROOUT of the kernel's include/uapi/linux/fs.h.
const blkZeroOut = 0x127f

// ZeroRange zeroes n bytes of the block device f from offset start. Both must be multiples of 512. The work is
// offloaded to the device if possible.
func ZeroRange(f *os.File, start, n int64) error {
	span := [2]uint64{uint64(start), uint64(n)}
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), blkZeroOut, uintptr(unsafe.Pointer(&span))); errno != 0 {
		return fmt.Errorf("write zeroes to %s: %w", f.Name(), errno)
	}
	return nil
}

// blkZName is BLKZNAME of OpenZFS's include/sys/fs/zfs.h.
const blkZName = 0x8100127d

// ZvolName returns the volume name of an OpenZFS block device, or errors.ErrUnsupported for any other file.
func ZvolName(f *os.File) (string, error) {
	var name [256]byte
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), blkZName,
		uintptr(unsafe.Pointer(&name))); errno == unix.ENOTTY || errno == unix.EINVAL {
		return "", fmt.Errorf("%s is not a zvol: %w", f.Name(), errors.ErrUnsupported)
	} else if errno != 0 {
		return "", fmt.Errorf("read zvol name of %s: %w", f.Name(), errno)
	}
	return unix.ByteSliceToString(name[:]), nil
}

const (
	// errRestartSys is ERESTARTSYS, which should never reach user space.
	errRestartSys = syscall.Errno(512)
	// openRetryTimeout bounds the retries. It matches the time limit of a guest's start.
	openRetryTimeout = 40 * time.Second
)

// OpenDisk is os.OpenFile for a path that may be a zvol. While its global pool lock is held for long, as when many
// volumes are created at once, OpenZFS 2.3 fails the first open of a zvol with ERESTARTSYS. OpenDisk retries, and
// returns ETIMEDOUT after 40 s or when ctx is done.
func OpenDisk(ctx context.Context, path string, flag int) (*os.File, error) {
	return retryOpen(ctx, func() (*os.File, error) { return os.OpenFile(path, flag, 0) })
}

// HoldZvols keeps any zvols among paths open until release is called. OpenZFS refuses only the first open (see
// [OpenDisk]), so a program that does not retry can open them meanwhile. Errors are left for that program to report.
func HoldZvols(ctx context.Context, paths ...string) (release func()) {
	var held []*os.File
	for _, path := range paths {
		if !strings.HasPrefix(path, "/dev/zvol/") && !strings.HasPrefix(path, "/dev/zd") {
			continue
		}
		if f, err := OpenDisk(ctx, path, os.O_RDONLY); err == nil {
			held = append(held, f)
		} else if errors.Is(err, syscall.ETIMEDOUT) {
			break // the same lock blocks the others
		}
	}
	return func() { CloseAll(held) }
}

func retryOpen(ctx context.Context, open func() (*os.File, error)) (*os.File, error) {
	for end := time.Now().Add(openRetryTimeout); ; time.Sleep(50 * time.Millisecond) {
		f, err := open()
		if !errors.Is(err, errRestartSys) {
			return f, err
		}
		if time.Now().After(end) || ctx.Err() != nil {
			return nil, fmt.Errorf("cannot open zvols while OpenZFS holds its global pool lock: %w", syscall.ETIMEDOUT)
		}
	}
}
