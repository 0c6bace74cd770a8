//go:build linux

package sys

import (
	"fmt"
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// Reflink gives dst the content of src without copying it: both share blocks until one of them is written to. Errors of
// file systems that cannot do it, or of two different ones, have unix.EOPNOTSUPP, EINVAL or EXDEV in their chain.
func Reflink(dst, src *os.File) error {
	if err := unix.IoctlFileClone(int(dst.Fd()), int(src.Fd())); err != nil {
		return fmt.Errorf("reflink %s: %w", src.Name(), err)
	}
	return nil
}

// SameOwner gives f the owner and group in info.
func SameOwner(f *os.File, info fs.FileInfo) error {
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		return f.Chown(int(st.Uid), int(st.Gid))
	}
	return nil
}
