package lxc

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
)

// TreeVolume is a volume at its place in a container.
type TreeVolume struct {
	// Key and Path are those of its [Mount].
	Key, Path string
	Image     Image
	// Socket, for [ViewTree], may be connected to an NBD server whose Export is read instead of Image.
	Socket *os.File
	Export string
}

// ViewTree calls f with a read-only tree of volumes, of which the first is the root file system. The owners are the
// container's own IDs, also on a volume that stores them shifted by ids. The images are opened read-only: a journal is
// replayed, and a missing mount point is created, in memory. A subvolume must be a view, which may get mount points.
//
// root is an O_PATH descriptor of a detached tree of mounts, which can be passed to another process. In all other
// respects, ViewTree is like [WithVolume].
func ViewTree(ctx context.Context, dir string, volumes []TreeVolume, ids IDMap, f func(root *os.File) error) error {
	t := &mountTree{spec: Spec{IDMap: ids}, unshift: true}
	if len(ids) > 0 {
		var inverse IDMap
		for _, r := range ids {
			inverse = append(inverse, IDRange{Group: r.Group, Container: r.Host, Host: r.Container, Count: r.Count})
		}
		var err error
		if t.userns, err = userNamespace(ctx, inverse); err != nil {
			return err
		}
		defer t.userns.Close()
	}
	return t.withVolumes(ctx, dir, volumes, false, f)
}

// CreateTree is like [ViewTree], but it creates an empty file system on each volume, and the tree is writable.
func CreateTree(ctx context.Context, dir string, volumes []TreeVolume, f func(root *os.File) error) error {
	return new(mountTree).withVolumes(ctx, dir, volumes, true, f)
}

// EditTree is like [CreateTree], but it keeps the file systems.
func EditTree(ctx context.Context, dir string, volumes []TreeVolume, f func(root *os.File) error) error {
	return new(mountTree).withVolumes(ctx, dir, volumes, false, f)
}

// HoldsSystem reports whether a mount at path can hold files by which the operating system is identified or configured.
func HoldsSystem(path string) bool {
	const dirs = "/ /bin /etc /lib /lib64 /nix /nix/store /sbin /usr /usr/bin /usr/lib /usr/lib64 /usr/sbin " +
		"/usr/share /var /var/lib"
	return slices.Contains(strings.Fields(dirs), path) || isBelow(path, "/etc")
}

// systemRoot opens the root directory of a starting container, with the volumes that hold its operating system and with
// owners as on disk. root is the mount of the root volume.
func (l *launch) systemRoot(root *os.File) (*os.File, error) {
	t := &mountTree{spec: Spec{IDMap: l.Spec.IDMap}, sources: map[string]*os.File{}}
	defer t.close()
	for _, m := range l.Spec.Mounts {
		if !m.Bind() && HoldsSystem(m.Path) && (m.Path == "/" || !m.ReadOnly || !strings.HasPrefix(m.Path, "/etc")) {
			t.spec.Mounts = append(t.spec.Mounts, m)
		}
	}
	if len(t.spec.Mounts) == 1 {
		return openRoot(root)
	}
	for _, m := range t.spec.Mounts { // a mount can be attached only once, and the first one is for the container
		e := l.Exports[slices.IndexFunc(l.Exports, func(e export) bool { return e.Key == m.Key })]
		mount, err := e.mount(m.superblockFlags()...)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", m.Key, err)
		}
		t.sources[m.Key] = mount
	}
	return t.detach(l.Spec.path())
}

// withVolumes mounts the volumes recursively, and then calls f with the root of the tree.
func (t *mountTree) withVolumes(
	ctx context.Context, dir string, volumes []TreeVolume, format bool, f func(root *os.File) error,
) error {
	if len(volumes) == 0 {
		root, err := t.detach(dir)
		if err != nil {
			return err
		}
		defer root.Close()
		return f(root)
	}
	v, view := volumes[0], t.unshift
	e := volumeExport(dir, v.Key, v.Image, false)
	e.overlay, e.socket, e.remoteName = view, v.Socket, v.Export
	return withMount(ctx, e, format, func(mount, _ *os.File) error {
		if t.sources == nil {
			t.sources = map[string]*os.File{}
		}
		t.sources[v.Key] = mount
		t.spec.Mounts = append(t.spec.Mounts, Mount{Key: v.Key, Image: v.Image, Path: v.Path})
		return t.withVolumes(ctx, dir, volumes[1:], format, f)
	})
}

// detach builds the tree in a temporary mount namespace, and returns a copy that lasts as long as its descriptor.
func (t *mountTree) detach(dir string) (root *os.File, err error) {
	t.dir = filepath.Join(dir, exportDir)
	if err := os.MkdirAll(t.dir, 0o700); err != nil {
		return nil, err
	}
	err = sys.OnThread(func() error {
		if err := t.build(); err != nil {
			return err
		}
		fd, err := unix.OpenTree(unix.AT_FDCWD, t.path("root"),
			unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE)
		if err != nil {
			return fmt.Errorf("detach the container's file systems: %w", err)
		}
		root = os.NewFile(uintptr(fd), "/")
		attr := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NODEV | unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NOEXEC}
		if t.unshift {
			attr.Attr_set |= unix.MOUNT_ATTR_RDONLY
		}
		if err := unix.MountSetattr(fd, "", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE, &attr); err != nil {
			root.Close()
			return fmt.Errorf("restrict the container's file systems: %w", err)
		}
		return nil
	})
	return root, err
}
