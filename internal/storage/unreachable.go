package storage

import (
	"errors"
	"strings"
	"syscall"

	"sauh.dev/sauh/internal/core/model"
)

// ErrUnreachable means that this node currently cannot reach the storage at all: it does not respond, is not mounted,
// or has lost its connection. Every such error also matches ErrUnavailable. The guest is not at fault, and its volume
// may be available later or on another node.
var ErrUnreachable = errors.New("storage is unreachable")

type unreachableError struct{ error }

func (e *unreachableError) Unwrap() error        { return e.error }
func (e *unreachableError) Is(target error) bool { return target == ErrUnreachable }

// Unreachablef is like model.Errorf, and returns an error that matches ErrUnreachable.
func Unreachablef(format string, args ...any) error {
	return &unreachableError{model.Errorf(ErrUnavailable, format, args...)}
}

// IsUnreachable reports whether a system call error concerns the whole storage rather than one file.
func IsUnreachable(err error) bool {
	var errno syscall.Errno
	return errors.As(err, &errno) && isUnreachableErrno(errno)
}

// IsUnreachableText is IsUnreachable for an error string printed by another program.
func IsUnreachableText(text string) bool {
	for errno := syscall.Errno(1); errno < 134; errno++ { // all Linux error numbers
		if isUnreachableErrno(errno) && strings.EqualFold(text, errno.Error()) {
			return true
		}
	}
	return false
}

func isUnreachableErrno(errno syscall.Errno) bool {
	switch errno {
	case syscall.EIO, syscall.ENOTCONN, syscall.ESTALE, syscall.ETIMEDOUT, syscall.EHOSTDOWN, syscall.EHOSTUNREACH,
		syscall.ENETUNREACH,
		syscall.ENETDOWN, syscall.ECONNREFUSED, syscall.ECONNRESET, syscall.ECONNABORTED, syscall.ESHUTDOWN,
		syscall.EREMOTEIO, syscall.ENXIO, syscall.ENODEV:
		return true
	default:
		return false
	}
}
