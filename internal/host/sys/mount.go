//go:build linux

package sys

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// Mount is one mount(2) as data. Bind mounts have an empty Type and unix.MS_BIND in Flags.
type Mount struct {
	Source string
	Target string
	Type   string
	Flags  uintptr
	Data   string
}

// Do creates the target (a directory, or an empty file for a bind mount of a file) and mounts. A second call applies
// the read-only flag, which the kernel ignores in a bind mount.
func (m Mount) Do() error {
	if err := m.makeTarget(); err != nil {
		return fmt.Errorf("mount %s: %w", m.Target, err)
	}
	if err := unix.Mount(m.Source, m.Target, m.Type, m.Flags&^unix.MS_RDONLY|m.readOnly(), m.Data); err != nil {
		return fmt.Errorf("mount %s on %s: %w", m.what(), m.Target, err)
	}
	if m.Flags&unix.MS_BIND == 0 || m.Flags&unix.MS_RDONLY == 0 {
		return nil
	}
	err := unix.Mount("", m.Target, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, "")
	if err != nil {
		return fmt.Errorf("make %s read-only: %w", m.Target, err)
	}
	return nil
}

func (m Mount) readOnly() uintptr {
	if m.Flags&unix.MS_BIND != 0 {
		return 0
	}
	return m.Flags & unix.MS_RDONLY
}

func (m Mount) what() string {
	if m.Flags&unix.MS_BIND != 0 {
		return m.Source
	}
	return m.Type
}

func (m Mount) makeTarget() error {
	if _, err := os.Lstat(m.Target); err == nil {
		return nil
	}
	if m.Flags&unix.MS_BIND != 0 {
		if fi, err := os.Stat(m.Source); err != nil {
			return err
		} else if !fi.IsDir() {
			return touch(m.Target)
		}
	}
	return os.MkdirAll(m.Target, 0o755)
}

func touch(path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	return f.Close()
}

// MountAll does the mounts in order and stops at the first that fails.
func MountAll(mounts []Mount) error {
	for _, m := range mounts {
		if err := m.Do(); err != nil {
			return err
		}
	}
	return nil
}

// PrivateMounts stops mount propagation between the caller's mount namespace and its parent, in both directions.
func PrivateMounts() error {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("make mounts private: %w", err)
	}
	return nil
}

// PivotRoot makes the mount point root the root of the caller's mount namespace, and detaches the old root.
func PivotRoot(root string) error {
	// pivot_root(".", ".") stacks the old root under the new one, from where it is
	// detached: no directory for it is needed. See pivot_root(2).
	steps := []func() error{
		func() error { return unix.Chdir(root) },
		func() error { return unix.PivotRoot(".", ".") },
		func() error { return unix.Unmount(".", unix.MNT_DETACH) },
		func() error { return unix.Chdir("/") },
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return fmt.Errorf("pivot root to %s: %w", root, err)
		}
	}
	return nil
}

// Device creates a character device node with mode 0666.
func Device(path string, major, minor uint32) error {
	if err := unix.Mknod(path, unix.S_IFCHR|0o666, int(unix.Mkdev(major, minor))); err != nil {
		return fmt.Errorf("create device %s: %w", path, err)
	}
	return os.Chmod(path, 0o666)
}

// CopyDevice creates a device node at path for the same device as like. It does nothing if like does not exist.
func CopyDevice(path, like string) error {
	var st unix.Stat_t
	if err := unix.Stat(like, &st); errors.Is(err, unix.ENOENT) {
		return nil
	} else if err != nil {
		return fmt.Errorf("stat device %s: %w", like, err)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if err := unix.Mknod(path, st.Mode, int(st.Rdev)); err != nil {
		return fmt.Errorf("create device %s: %w", path, err)
	}
	return nil
}

// Unmount unmounts path after its data has been written back. It returns unix.EBUSY if the mount is in use.
func Unmount(path string) error {
	if err := unix.Unmount(path, unix.UMOUNT_NOFOLLOW); err != nil {
		return &os.PathError{Op: "unmount", Path: path, Err: err}
	}
	return nil
}

// ForceUnmount unmounts path even if files are open or its server does not respond. Calls that wait for that server
// fail. It does nothing if path is not a mount point.
func ForceUnmount(path string) error {
	if err := unix.Unmount(path, unix.MNT_FORCE|unix.MNT_DETACH); err != nil && !errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("unmount %s: %w", path, err)
	}
	return nil
}

// MountPoint is what is mounted on a directory; the zero value is nothing.
type MountPoint struct {
	Type   string // of the file system
	Source string // the source argument of mount(2)
}

// MountedOn returns what is mounted on a directory, whose path must be clean and free of symbolic links. It only reads
// the mount table, so unlike mountinfo.Mounted it does not block on an unresponsive NFS or FUSE server.
func MountedOn(path string) (m MountPoint, err error) {
	mounts, err := mountinfo.GetMounts(nil)
	for _, entry := range mounts {
		if entry.Mountpoint == path {
			m = MountPoint{entry.FSType, entry.Source} // the last one hides the others
		}
	}
	return m, err
}
