package storage_test

import (
	"errors"
	"io/fs"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/storage"
)

func TestUnreachableImpliesUnavailable(t *testing.T) {
	err := storage.Unreachablef("storage %s does not answer", "nas")
	if !errors.Is(err, storage.ErrUnreachable) || !errors.Is(err, storage.ErrUnavailable) ||
		err.Error() != "storage nas does not answer" {
		t.Errorf("got %v", err)
	}
	if errors.Is(storage.ErrUnavailable, storage.ErrUnreachable) {
		t.Error("every ErrUnavailable counts as unreachable")
	}
}

func TestOnlyConnectionErrorsMeanUnreachable(t *testing.T) {
	for errno, want := range map[syscall.Errno]bool{
		syscall.ENOTCONN: true, syscall.EIO: true, syscall.ESTALE: true, syscall.ETIMEDOUT: true,
		syscall.ENOENT: false, syscall.EACCES: false, syscall.EINVAL: false, syscall.EBUSY: false,
	} {
		if got := storage.IsUnreachable(&fs.PathError{Op: "stat", Path: "/srv/nas", Err: errno}); got != want {
			t.Errorf("%v: %v", errno, got)
		}
	}
	if !storage.IsUnreachableText("Transport endpoint is not connected") ||
		storage.IsUnreachableText("Permission denied") || storage.IsUnreachableText("") {
		t.Error("QEMU's error message is not recognized")
	}
}
