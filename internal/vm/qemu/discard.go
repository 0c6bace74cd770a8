package qemu

import (
	"context"
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/storage"
)

// The reasons why a disk ignores discards even with Disk.Discard.
var (
	ErrDiscardUnsafe      = errors.New("discards on qcow2 are ignored, because the guest still runs on an older QEMU")
	ErrDiscardUnsupported = errors.New("discards are ignored, because the storage cannot free parts of a raw file")
)

// CheckDiscards returns [ErrDiscardUnsafe], [ErrDiscardUnsupported] or nil. A qcow2 image reuses discarded clusters on
// any storage.
func (d Disk) CheckDiscards(ctx context.Context) error {
	if d.Format == storage.QCOW2 {
		if !d.QEMU.Supported() {
			return ErrDiscardUnsafe
		}
		return nil
	}
	if isNFS(d.Path) || d.RegularFile() && lacksHoles(ctx, filepath.Dir(d.Path)) {
		return ErrDiscardUnsupported
	}
	return nil
}

// lacksHoles reports whether the file system of a directory is known not to punch holes, as NFS before version 4.2.
// QEMU hides that from the guest.
func lacksHoles(ctx context.Context, dir string) bool {
	_, err := storage.CallOrAbandon(ctx, func() (none struct{}, err error) {
		f, err := os.CreateTemp(dir, ".sauh-part-") // the storage deletes such a file if a crash leaves it
		if err != nil {
			return none, err
		}
		defer func() { f.Close(); _ = os.Remove(f.Name()) }()
		return none, unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, 4096)
	}, func(cause error) error { return cause })
	return errors.Is(err, unix.EOPNOTSUPP)
}

// CanDiscard reports whether a guest could discard blocks of d, whatever its options.
func (d Disk) CanDiscard() bool {
	return !d.ReadOnly && !d.CDROM && d.ID != efiDisk && d.ID != tpmState
}
