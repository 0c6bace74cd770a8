//go:build linux

package sys

import (
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// KeepTail deallocates all but the last bytes of a file, once the file occupies twice that much. Its size is unchanged
// and the hole reads as zeroes, so a process that appends to it is not affected.
func KeepTail(path string, bytes int64) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	// st_blocks always counts 512-byte units
	if st, ok := info.Sys().(*syscall.Stat_t); !ok || st.Blocks*512 <= 2*bytes {
		return nil
	}
	if err := unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0,
		info.Size()-bytes); err != nil {
		return fmt.Errorf("deallocate the start of %s: %w", path, err)
	}
	return nil
}
