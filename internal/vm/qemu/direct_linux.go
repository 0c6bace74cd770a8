package qemu

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// ProbeDirect reports whether the file at path can be opened with O_DIRECT, which some file systems (FUSE, older tmpfs)
// reject. It returns true for remote images, which bypass this node's page cache anyway. Only EINVAL counts as a
// rejection: a zvol can be briefly unavailable, and that must not enable the page cache for a guest.
func ProbeDirect(path string) bool {
	if isRemote(path) {
		return true
	}
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECT, 0)
	if err == nil {
		f.Close()
	}
	return !errors.Is(err, unix.EINVAL)
}
