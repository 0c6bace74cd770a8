package zfs

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// layout is how volumes are stored in the pool: as zvols, as files or as subvolumes.
type layout interface {
	// create creates the dataset for a zeroed volume of size bytes.
	create(ctx context.Context, name string, size int64) error
	// clone creates a volume from a snapshot such as "base-100-disk-0@__base__".
	clone(ctx context.Context, snapshot, name string) error
	// open makes the volume accessible and returns its path.
	open(ctx context.Context, x dataset) (path string, err error)
	// grow enlarges the volume.
	grow(ctx context.Context, x dataset, size int64) error
	// detach returns ErrInUse for an open volume. Otherwise it drops the kernel's cached pages, so that ZFS can replace
	// the content.
	detach(ctx context.Context, x dataset) error
	// recordSize records the volume's size after its content has changed.
	recordSize(ctx context.Context, name string) error
	// unit returns the unit to which sizes are rounded.
	unit() int64
}

// detectLayout detects the ZFS implementation, and caches the result.
func (d *Driver) detectLayout(ctx context.Context) (layout, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.layout != nil {
		return d.layout, nil
	}
	var out strings.Builder
	err := d.command(ctx, nil, &out, "version")
	var failed *storage.ToolError
	switch {
	case strings.HasPrefix(out.String(), "zfs-"): // even if it then reports that its module is not loaded
		d.layout = zvols{d}
	case errors.As(err, &failed) && failed.StderrContains("unrecognized command"):
		d.layout = files{d}
	case err == nil:
		return nil, model.Errorf(storage.ErrUnavailable,
			"storage %s: `zfs version` reports %q, which is neither OpenZFS nor zfs-fuse", d.cfg.Name, out.String())
	default:
		return nil, d.storageError(err)
	}
	return d.layout, nil
}

// isOpenZFS reports whether the features that zfs-fuse lacks are available.
func (d *Driver) isOpenZFS(ctx context.Context) (bool, error) {
	l, err := d.detectLayout(ctx)
	_, ok := l.(zvols)
	return ok, err
}

// layoutOf returns the layout of an existing dataset, whichever implementation created it.
func (d *Driver) layoutOf(x dataset) layout {
	if x.zvol {
		return zvols{d}
	} else if x.isSubvolume() {
		return subvolumes{d}
	}
	return files{d}
}

// zvols is the layout of OpenZFS: each volume is a block device.
type zvols struct{ *Driver }

// hidePartitions keeps the node from activating the volume groups and RAID arrays in a guest's partitions. It is only
// given to new zvols: changing it replaces the device, which a guest may have open.
const hidePartitions = "volmode=dev"

// ZFS rejects a size that is not a multiple of the block size. 1 MiB is a multiple of every default block size, and is
// what Proxmox VE uses.
func (zvols) unit() int64 { return units.MiB }

func (z zvols) create(ctx context.Context, name string, size int64) error {
	args := []string{"create", "-o", hidePartitions}
	if z.cfg.Sparse {
		args = append(args, "-s")
	}
	if z.cfg.Blocksize != "" {
		args = append(args, "-b", z.cfg.Blocksize)
	}
	if _, err := z.zfs(ctx, append(args, "-V", strconv.FormatInt(size, 10), z.fullName(name))...); err != nil {
		return err
	}
	return z.awaitFinalDevice(ctx, name)
}

func (z zvols) clone(ctx context.Context, snapshot, name string) error {
	if _, err := z.zfs(ctx, "clone", "-o", hidePartitions, z.fullName(snapshot), z.fullName(name)); err != nil {
		return err
	}
	return z.awaitFinalDevice(ctx, name)
}

func (z zvols) grow(ctx context.Context, x dataset, size int64) error {
	_, err := z.zfs(ctx, "set", fmt.Sprintf("volsize=%d", size), x.name)
	return err
}

// detach only checks that the zvol is not open, because the kernel drops a device's pages on its last close. A zvol
// without its key has no device.
func (z zvols) detach(ctx context.Context, x dataset) error {
	if x.keyUnavailable || !x.isVolume() {
		return nil
	}
	release, err := z.lock(ctx, z.nameOf(x))
	if err == nil {
		release()
	}
	return err
}

func (zvols) recordSize(context.Context, string) error { return nil }

// files is the layout of zfs-fuse: each volume is a dataset that contains one file.
type files struct{ *Driver }

// diskFile is the name of that file.
const diskFile = "disk.raw"

// A file's size must be a multiple of the O_DIRECT alignment, which is at most a page.
func (files) unit() int64 { return 4 * units.KiB }

// options returns the properties of a new dataset. Only the driver mounts it, so it is never mounted unexpectedly, and
// reads must not modify it.
func (files) options(size int64) []string {
	return []string{"-o", "canmount=noauto", "-o", "atime=off", "-o", fmt.Sprintf("%s=%d", sizeProperty, size)}
}

func (f files) clone(ctx context.Context, snapshot, name string) error {
	args := append([]string{"clone"}, f.options(1)...) // recordSize reads the real size from the file
	if _, err := f.zfs(ctx, append(args, f.fullName(snapshot), f.fullName(name))...); err != nil {
		return err
	}
	return f.recordSize(ctx, name)
}

func (f files) create(ctx context.Context, name string, size int64) error {
	_, err := f.zfs(ctx, append(append([]string{"create"}, f.options(size)...), f.fullName(name))...)
	if err != nil {
		return err
	}
	x, err := f.find(ctx, name)
	if err != nil {
		return err
	}
	if err := f.mount(ctx, x); err != nil {
		return err
	}
	file, err := os.OpenFile(filepath.Join(x.mountpoint, diskFile), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return f.storageError(err)
	}
	return f.storageError(errors.Join(file.Truncate(size), file.Sync(), file.Close()))
}

// mount mounts a dataset. It first replaces the stale mounts above it that a dead daemon left, whose open files are
// unusable anyway.
func (f files) mount(ctx context.Context, x dataset) error {
	if !filepath.IsAbs(x.mountpoint) {
		return storage.Unreachablef(
			"storage %s is not available: ZFS mounts %s on %q: correct the mount point with `zfs set mountpoint=… %s`",
			f.cfg.Name, x.name, x.mountpoint, f.cfg.Pool,
		)
	}
	done, err := f.cfg.Locks.Acquire(ctx, mountLock) // parents must be mounted first
	if err != nil {
		return f.storageError(err)
	}
	defer done()
	gone, err := detachStaleMounts(x.mountpoint)
	if err != nil {
		return f.storageError(err)
	}
	if gone { // remount the parents first
		if _, err := f.zfs(ctx, "mount", "-a"); err != nil {
			return err
		}
	}
	if _, err := f.zfs(ctx, "mount", x.name); err != nil && !strings.Contains(err.Error(), "already mounted") {
		return err
	}
	return nil
}

// detachStaleMounts lazily unmounts the stale mounts on the way to path, with everything below them.
func detachStaleMounts(path string) (gone bool, err error) {
	dir := "/"
	for part := range strings.SplitSeq(path, "/") {
		dir = filepath.Join(dir, part)
		if _, err := os.Stat(dir); errors.Is(err, syscall.ENOTCONN) {
			if err := syscall.Unmount(dir, syscall.MNT_DETACH); err != nil {
				return gone, err
			}
			gone = true
		}
	}
	return gone, nil
}

func (f files) open(ctx context.Context, x dataset) (string, error) {
	if !x.mounted {
		if err := f.mount(ctx, x); err != nil {
			return "", err
		}
	}
	path := filepath.Join(x.mountpoint, diskFile)
	_, err := os.Stat(path)
	// ErrNotExist while another caller replaces the mount
	if errors.Is(err, syscall.ENOTCONN) || errors.Is(err, fs.ErrNotExist) {
		if err := f.mount(ctx, x); err != nil {
			return "", err
		}
		_, err = os.Stat(path)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return "", model.Errorf(storage.ErrUnavailable,
			"volume %s:%s is missing its image file %s: roll back to a snapshot", f.cfg.Name, f.nameOf(x), path)
	}
	return path, f.storageError(err)
}

func (f files) grow(ctx context.Context, x dataset, size int64) error {
	path, err := f.open(ctx, x)
	if err != nil {
		return err
	}
	if err := os.Truncate(path, size); err != nil {
		return f.storageError(err)
	}
	return f.recordSize(ctx, f.nameOf(x))
}

// detach unmounts the dataset, because the kernel keeps cached pages of a mounted one after zfs-fuse has replaced them.
func (f files) detach(ctx context.Context, x dataset) error {
	if !x.mounted {
		return nil
	}
	release, err := f.lock(ctx, f.nameOf(x))
	if errors.Is(err, storage.ErrInUse) {
		return err
	} else if err == nil { // a missing file must not prevent the dataset's destruction
		release()
	}
	return f.retryWhileBusy(ctx, func() error { return f.unmount(ctx, x) })
}

func (f files) recordSize(ctx context.Context, name string) error {
	path, err := f.Driver.open(ctx, name)
	if err != nil {
		return err
	}
	info, err := os.Stat(path)
	if err != nil {
		return f.storageError(err)
	}
	_, err = f.zfs(ctx, "set", fmt.Sprintf("%s=%d", sizeProperty, info.Size()), f.fullName(name))
	return err
}

// lock locks QEMU out of a volume until release is called. It returns ErrInUse if QEMU has the volume open.
func (d *Driver) lock(ctx context.Context, name string) (release func(), err error) {
	x, err := d.find(ctx, name)
	if err != nil {
		return nil, err
	}
	if x.keyUnavailable { // it cannot be open without its key
		return func() {}, nil
	}
	path, err := d.layoutOf(x).open(ctx, x)
	if err != nil {
		return nil, err
	}
	if x.isSubvolume() {
		return d.lockSubvolume(path, name)
	}
	var f *os.File
	err = d.retryWhileBusy(ctx, func() error {
		// On a device, O_EXCL fails if the kernel itself uses it, for a mount or below another device.
		f, err = sys.OpenDisk(ctx, path, os.O_RDWR|syscall.O_EXCL)
		if errors.Is(err, syscall.EBUSY) {
			return fmt.Errorf("%w; if no guest uses it and `lsblk %s` shows that this node has activated the guest's "+
				"volume group or RAID, deactivate it and run `zfs set %s %s`", d.inUse(name), path, hidePartitions,
				x.name)
		}
		return err
	})
	if errors.Is(err, syscall.EROFS) { // a read-only replica
		return func() {}, nil
	}
	if err != nil {
		return nil, d.storageError(err)
	}
	if err := storage.LockImage(f); err != nil {
		f.Close()
		if errors.Is(err, storage.ErrInUse) {
			return nil, d.inUse(name)
		}
		return nil, d.storageError(err)
	}
	return func() { f.Close() }, nil
}

func (d *Driver) inUse(name string) error {
	return model.Errorf(storage.ErrInUse, "volume %s:%s is in use: stop the guest or the program that has it open",
		d.cfg.Name, name)
}
