//go:build linux

package sys

import (
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// KeepEnd frees the room that a file takes, but for its last bytes, once it takes twice as much. Its size stays, and what is gone reads as
// zeroes, so that whoever writes at its end need not know.
func KeepEnd(path string, bytes int64) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if st, ok := info.Sys().(*syscall.Stat_t); !ok || st.Blocks*512 <= 2*bytes { // 512 bytes whatever the file system
		return nil
	}
	if err := unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, info.Size()-bytes); err != nil {
		return fmt.Errorf("deallocate the start of %s: %w", path, err)
	}
	return nil
}
