package lxc

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/reflink"
	"sauh.dev/sauh/internal/storage"
)

// A subvolume is a ZFS file system that the node has mounted. It has no device, and is always direct: the container
// gets a clone of that mount. Several containers may have it at once.

// IsSubvolume reports whether Path is a directory with a container's files.
func (i Image) IsSubvolume() bool { return i.Format == storage.Subvolume }

// mountSubvolume is [export.mount] for a subvolume.
func (e export) mountSubvolume() (*os.File, error) {
	mount, err := cloneMount(unix.AT_FDCWD, e.Image.Path)
	if err != nil {
		return nil, fmt.Errorf("mount %s: %w", e.Image.Path, err)
	}
	attr := unix.MountAttr{Propagation: unix.MS_PRIVATE} // or the container's other mounts would appear on the node
	if e.ReadOnly {
		attr.Attr_set = unix.MOUNT_ATTR_RDONLY
	}
	if err := unix.MountSetattr(int(mount.Fd()), "", unix.AT_EMPTY_PATH, &attr); err != nil {
		return nil, errors.Join(fmt.Errorf("mount %s: %w", e.Image.Path, err), mount.Close())
	}
	return mount, nil
}

// withSubvolume is [export.withMount] for a subvolume, which counts as being in use meanwhile.
func (e export) withSubvolume(f func(mount, root *os.File) error) error {
	return e.withMount(func(mount, root *os.File) error {
		if err := storage.LockAsWriter(root); err != nil && !errors.Is(err, storage.ErrInUse) {
			return err
		}
		return f(mount, root)
	})
}

func errNoImage(e export) error {
	return model.Errorf(model.ErrInvalid, "%s is a ZFS subvolume and has no ext4 file system; `zpool scrub` checks it",
		e.Image.Path)
}

// ImageSizeFor returns the size of a volume that can hold the files in dir. That may be much more than they take there,
// because ext4 does not compress, and has one inode for every 16 KiB.
func ImageSizeFor(ctx context.Context, dir string) (int64, error) {
	const block, bytesPerInode, overhead = 4 * units.KiB, 16 * units.KiB, 128 * units.MiB
	const entryOverhead = 16 // bytes in a directory, besides the name
	var data, inodes int64
	linked := map[uint64]bool{}
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		storage.ResetStallTimeout(ctx)
		info, err := entry.Info()
		if err != nil {
			return err
		}
		if st := info.Sys().(*syscall.Stat_t); st.Nlink > 1 && !entry.IsDir() {
			if linked[st.Ino] {
				data += int64(len(entry.Name())) + entryOverhead
				return nil
			}
			linked[st.Ino] = true
		}
		size := info.Size()
		if entry.Type().IsRegular() && size > units.MiB {
			size = dataSize(path, size)
		}
		data, inodes = data+storage.RoundUp(size, block)+block, inodes+1
		return context.Cause(ctx)
	})
	return storage.RoundUp(max(data, inodes*bytesPerInode)*5/4+overhead, units.MiB), err
}

// dataSize returns the size of a file without its holes, which are terabytes in some /var/log/lastlog.
func dataSize(path string, size int64) (total int64) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return size
	}
	defer f.Close()
	for end := int64(0); ; {
		begin, err := f.Seek(end, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return total
		} else if err != nil {
			return size
		}
		if end, err = f.Seek(begin, unix.SEEK_HOLE); err != nil {
			return size
		}
		total += end - begin
	}
}

// CopyFiles creates a file system in img, and copies the files in dir into it, with all their attributes. Errors as
// [WithVolume].
func CopyFiles(ctx context.Context, runDir, dir string, img Image) error {
	return WithVolume(ctx, runDir, img, VolumeOptions{Format: true}, func(root *os.File) error {
		// Naming xattr makes a lost attribute an error.
		return storage.Run(ctx, nil, nil, "cp", "--archive", "--preserve=xattr", "--one-file-system",
			"--sparse=always", "--", dir+"/.", reflink.Path(root)+"/")
	})
}
