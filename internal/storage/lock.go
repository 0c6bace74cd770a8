package storage

import (
	"errors"
	"os"
	"syscall"

	"sauh.dev/sauh/internal/host/sys"
)

// QEMU locks bytes 100 to 104 of an image for what it does with it and 200 to 204 for what it does not let others do (block/file-posix.c), those of a
// device as well; its lock bytes end below 300. Byte 99 is Sauh's own.
const (
	// BaseLock is a byte of a base: who clones it and who deletes it hold it in turn.
	BaseLock  = 99
	lockBytes = 201
)

// LockImage keeps every QEMU of this node from opening an image, until f is closed; f must be open for writing. ErrInUse, without a sentence, if one has it open.
func LockImage(f *os.File) error {
	err := sys.TryLockRange(f, BaseLock, lockBytes)
	if errors.Is(err, syscall.EAGAIN) || errors.Is(err, syscall.EACCES) {
		return ErrInUse
	}
	return err
}
