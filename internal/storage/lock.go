package storage

import (
	"errors"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
)

// QEMU locks bytes 100 to 104 of an image file or device for the permissions that it holds, and 200 to 204 for those
// that it denies to others (block/file-posix.c). Its lock bytes end below 300. Sauh uses byte 99.
const (
	// BaseLock is the byte of a base volume that is locked to serialize cloning and deletion.
	BaseLock  = 99
	lockBytes = 201
)

// LockImage prevents QEMU processes on this node from opening an image until f is closed. f must be open for writing.
// It returns a bare ErrInUse if QEMU has the image open.
func LockImage(f *os.File) error {
	err := sys.TryLockRange(f, BaseLock, lockBytes)
	if errors.Is(err, syscall.EAGAIN) || errors.Is(err, syscall.EACCES) {
		return ErrInUse
	}
	return err
}

// LockAsWriter takes the locks of a QEMU that writes an image and lets others only read it, so that QEMU's programs and
// [LockImage] refuse the volume until f is closed. f may be read-only, and the directory of a [Subvolume]. It returns a
// bare ErrInUse if another open file has a lock; f then has its locks nevertheless.
func LockAsWriter(f *os.File) error {
	const reads, deniesWrites = 100, 201 // the byte for writes follows that for reads
	other := unix.Flock_t{Type: unix.F_WRLCK, Start: BaseLock, Len: lockBytes}
	err := errors.Join(
		unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK, Start: reads, Len: 2}),
		unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK, Start: deniesWrites, Len: 1}),
		unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &other))
	if errors.Is(err, syscall.EAGAIN) || err == nil && other.Type != unix.F_UNLCK {
		return ErrInUse
	}
	return err
}
