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

// layout is how the bytes of a volume lie in the pool.
type layout interface {
	// create makes a dataset for a volume of size zeroes.
	create(ctx context.Context, name string, size int64) error
	// clone makes a volume of a snapshot, "base-100-disk-0@__base__".
	clone(ctx context.Context, snapshot, name string) error
	// open returns the path of the volume, which can be opened.
	open(ctx context.Context, x dataset) (path string, err error)
	// grow makes it larger.
	grow(ctx context.Context, x dataset, size int64) error
	// detach refuses a volume that somebody has open (ErrInUse), and makes the kernel forget what it has read of any other: ZFS may now put
	// other content there.
	detach(ctx context.Context, x dataset) error
	// settle notes the size after that.
	settle(ctx context.Context, name string) error
	// unit is what sizes are multiples of.
	unit() int64
}

// system asks ZFS what it is, once.
func (d *Driver) system(ctx context.Context) (layout, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.layout != nil {
		return d.layout, nil
	}
	var out strings.Builder
	err := d.command(ctx, nil, &out, "version")
	var failed *storage.ToolError
	switch {
	case strings.HasPrefix(out.String(), "zfs-"): // also if it goes on to complain that its module is not loaded
		d.layout = zvols{d}
	case errors.As(err, &failed) && failed.Says("unrecognized command"):
		d.layout = files{d}
	case err == nil:
		return nil, model.Errorf(storage.ErrUnavailable, "storage %s: `zfs version` reports %q, which is neither OpenZFS nor zfs-fuse", d.cfg.Name, out.String())
	default:
		return nil, d.translate(err)
	}
	return d.layout, nil
}

// isOpenZFS: what zfs-fuse has not need not be asked for.
func (d *Driver) isOpenZFS(ctx context.Context) (bool, error) {
	l, err := d.system(ctx)
	_, ok := l.(zvols)
	return ok, err
}

// layoutOf is that of a dataset that is there, whoever made it.
func (d *Driver) layoutOf(x dataset) layout {
	if x.zvol {
		return zvols{d}
	}
	return files{d}
}

// zvols are block devices, which OpenZFS has.
type zvols struct{ *Driver }

// hidePartitions keeps the node from activating the volume groups and RAID arrays in a guest's partitions. It is only
// given to new zvols: changing it replaces the device, which a guest may have open.
const hidePartitions = "volmode=dev"

// A size that is no multiple of the block size is refused; a MiB is one of each that ZFS has by default, and what Proxmox VE takes.
func (zvols) unit() int64 { return units.MiB }

func (z zvols) create(ctx context.Context, name string, size int64) error {
	args := []string{"create", "-o", hidePartitions}
	if z.cfg.Sparse {
		args = append(args, "-s")
	}
	if z.cfg.Blocksize != "" {
		args = append(args, "-b", z.cfg.Blocksize)
	}
	if _, err := z.zfs(ctx, append(args, "-V", strconv.FormatInt(size, 10), z.full(name))...); err != nil {
		return err
	}
	return z.awaitFinalDevice(ctx, name)
}

func (z zvols) clone(ctx context.Context, snapshot, name string) error {
	if _, err := z.zfs(ctx, "clone", "-o", hidePartitions, z.full(snapshot), z.full(name)); err != nil {
		return err
	}
	return z.awaitFinalDevice(ctx, name)
}

func (z zvols) grow(ctx context.Context, x dataset, size int64) error {
	_, err := z.zfs(ctx, "set", fmt.Sprintf("volsize=%d", size), x.name)
	return err
}

// detach has nothing to do but to look: the kernel forgets a device's pages when the last one closes it. What nobody can read has no device.
func (z zvols) detach(ctx context.Context, x dataset) error {
	if x.locked || !x.isVolume() {
		return nil
	}
	release, err := z.lock(ctx, z.nameOf(x))
	if err == nil {
		release()
	}
	return err
}

func (zvols) settle(context.Context, string) error { return nil }

// files are what zfs-fuse has instead: a dataset for each disk, with one file in it.
type files struct{ *Driver }

// diskFile is that file.
const diskFile = "disk.raw"

// A file's size must suit O_DIRECT, which wants a page at most.
func (files) unit() int64 { return 4 * units.KiB }

// options of a new dataset. One that is mounted by nobody but the driver is not mounted where it should not be; reading must not change it.
func (files) options(size int64) []string {
	return []string{"-o", "canmount=noauto", "-o", "atime=off", "-o", fmt.Sprintf("%s=%d", sizeProperty, size)}
}

func (f files) clone(ctx context.Context, snapshot, name string) error {
	args := append([]string{"clone"}, f.options(1)...) // the size is the snapshot's, which its file knows
	if _, err := f.zfs(ctx, append(args, f.full(snapshot), f.full(name))...); err != nil {
		return err
	}
	return f.settle(ctx, name)
}

func (f files) create(ctx context.Context, name string, size int64) error {
	_, err := f.zfs(ctx, append(append([]string{"create"}, f.options(size)...), f.full(name))...)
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
		return f.translate(err)
	}
	return f.translate(errors.Join(file.Truncate(size), file.Sync(), file.Close()))
}

// mount mounts a dataset, and first replaces mounts above it that a daemon left which died: whoever has a file open there cannot use it any more.
func (f files) mount(ctx context.Context, x dataset) error {
	if !filepath.IsAbs(x.mountpoint) {
		return storage.Away("storage %s is not available: ZFS mounts %s on %q: correct the mount point with `zfs set "+
			"mountpoint=… %s`", f.cfg.Name, x.name, x.mountpoint, f.cfg.Pool)
	}
	done, err := f.cfg.Turns.Take(ctx, mountTurn) // what lies above must be mounted first
	if err != nil {
		return f.translate(err)
	}
	defer done()
	gone, err := detachDead(x.mountpoint)
	if err != nil {
		return f.translate(err)
	}
	if gone { // those above it must come first
		if _, err := f.zfs(ctx, "mount", "-a"); err != nil {
			return err
		}
	}
	if _, err := f.zfs(ctx, "mount", x.name); err != nil && !strings.Contains(err.Error(), "already mounted") {
		return err
	}
	return nil
}

// detachDead unmounts what does not answer any more on the way to path, with all below it.
func detachDead(path string) (gone bool, err error) {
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
	if errors.Is(err, syscall.ENOTCONN) || errors.Is(err, fs.ErrNotExist) { // the latter while somebody else replaces it
		if err := f.mount(ctx, x); err != nil {
			return "", err
		}
		_, err = os.Stat(path)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return "", model.Errorf(storage.ErrUnavailable, "volume %s:%s is missing its image file %s: roll back to a snapshot", f.cfg.Name, f.nameOf(x), path)
	}
	return path, f.translate(err)
}

func (f files) grow(ctx context.Context, x dataset, size int64) error {
	path, err := f.open(ctx, x)
	if err != nil {
		return err
	}
	if err := os.Truncate(path, size); err != nil {
		return f.translate(err)
	}
	return f.settle(ctx, f.nameOf(x))
}

// detach unmounts the dataset: the kernel keeps pages of a mounted one that zfs-fuse has replaced.
func (f files) detach(ctx context.Context, x dataset) error {
	if !x.mounted {
		return nil
	}
	release, err := f.lock(ctx, f.nameOf(x))
	if errors.Is(err, storage.ErrInUse) {
		return err
	} else if err == nil { // else there is no file, which must not keep the dataset from being destroyed
		release()
	}
	return f.whenFree(ctx, func() error { return f.unmount(ctx, x) })
}

func (f files) settle(ctx context.Context, name string) error {
	path, err := f.Driver.open(ctx, name)
	if err != nil {
		return err
	}
	info, err := os.Stat(path)
	if err != nil {
		return f.translate(err)
	}
	_, err = f.zfs(ctx, "set", fmt.Sprintf("%s=%d", sizeProperty, info.Size()), f.full(name))
	return err
}

// lock keeps every QEMU from opening a volume until release. ErrInUse if one has it open.
func (d *Driver) lock(ctx context.Context, name string) (release func(), err error) {
	x, err := d.find(ctx, name)
	if err != nil {
		return nil, err
	}
	if x.locked { // nobody can have it open
		return func() {}, nil
	}
	path, err := d.layoutOf(x).open(ctx, x)
	if err != nil {
		return nil, err
	}
	var f *os.File
	err = d.whenFree(ctx, func() error {
		// Of a device, O_EXCL asks whether the kernel itself uses it, by a mount or as a part of something else.
		f, err = sys.OpenDisk(ctx, path, os.O_RDWR|syscall.O_EXCL)
		if errors.Is(err, syscall.EBUSY) {
			return fmt.Errorf("%w; if `lsblk %s` shows that this node has activated the guest's volume group or RAID, "+
				"deactivate it and run `zfs set %s %s`", d.inUse(name), path, hidePartitions, x.name)
		}
		return err
	})
	if errors.Is(err, syscall.EROFS) { // a replica, which nobody can write
		return func() {}, nil
	}
	if err != nil {
		return nil, d.translate(err)
	}
	if err := storage.LockImage(f); err != nil {
		f.Close()
		if errors.Is(err, storage.ErrInUse) {
			return nil, d.inUse(name)
		}
		return nil, d.translate(err)
	}
	return func() { f.Close() }, nil
}

func (d *Driver) inUse(name string) error {
	return model.Errorf(storage.ErrInUse, "volume %s:%s is in use: stop the guest or the program that has it open", d.cfg.Name, name)
}
