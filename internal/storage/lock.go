package storage

import (
	"errors"
	"os"
	"syscall"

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
