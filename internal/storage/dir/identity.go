package dir

import (
	"context"
	"fmt"

	"golang.org/x/sys/unix"
)

// Identity implements storage.Identifier. Inode numbers are reused at once, so it also needs the file's creation time
// or its handle, which contains the inode's generation. Most file systems have both, and NFS has the handle.
func (d *Driver) Identity(ctx context.Context, volid string) (string, error) {
	path, _, err := d.layout.Parse(volid)
	if err != nil {
		return "", err
	}
	return d.call(ctx, "Identity", func() (string, error) {
		var st unix.Statx_t
		const flags = unix.AT_SYMLINK_NOFOLLOW | unix.AT_STATX_FORCE_SYNC
		if err := unix.Statx(unix.AT_FDCWD, path, flags, unix.STATX_INO|unix.STATX_BTIME, &st); err != nil {
			return "", d.volumeError(volid, err)
		}
		unique := ""
		if st.Mask&unix.STATX_BTIME != 0 {
			unique += fmt.Sprintf(" %d.%09d", st.Btime.Sec, st.Btime.Nsec)
		}
		if handle, _, err := unix.NameToHandleAt(unix.AT_FDCWD, path, 0); err == nil {
			unique += fmt.Sprintf(" %x", handle.Bytes())
		}
		if unique == "" {
			return "", nil
		}
		return fmt.Sprint(st.Ino) + unique, nil
	})
}
