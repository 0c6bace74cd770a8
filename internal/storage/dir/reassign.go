package dir

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/storage"
)

// Reassign implements storage.Reassigner.
func (d *Driver) Reassign(ctx context.Context, volid, to string) error {
	path, _, err1 := d.layout.ParseDisk(volid)
	next, _, err2 := d.layout.ParseDisk(to)
	if err := cmp.Or(err1, err2, storage.CheckReassign(volid, to)); err != nil {
		return err
	}
	return d.callNoResult(ctx, "Reassign", func() error {
		f, err := d.lock(volid, path)
		if err != nil {
			return err
		}
		defer f.Close()
		if exists(next) {
			return storage.VolumeExistsError(to)
		}
		if err := errors.Join(os.MkdirAll(filepath.Dir(next), 0o755), removeStateFiles(next)); err != nil {
			return d.volumeError(to, err)
		}
		// A link and an unlink would leave two names for one disk after a crash.
		err = unix.Renameat2(unix.AT_FDCWD, path, unix.AT_FDCWD, next, unix.RENAME_NOREPLACE)
		if errors.Is(err, unix.EINVAL) { // NFS and FUSE have no such flag
			err = os.Rename(path, next)
		}
		if err != nil {
			return d.volumeError(to, err)
		}
		err = errors.Join(removeStateFiles(path), syncFile(filepath.Dir(next)), syncFile(filepath.Dir(path)))
		_ = os.Remove(filepath.Dir(path)) // succeeds if the previous owner has no other volume
		return d.volumeError(to, err)
	})
}
