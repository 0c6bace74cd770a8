package qemu

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// ProbeDirect reports whether the file at path can be opened with O_DIRECT,
// which some file systems (FUSE, older tmpfs) refuse. What QEMU opens by a client of its own has no page cache on this node. Any other error says nothing of that: a zvol
// may refuse everybody for a moment, and a guest must not get the page cache for it.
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
