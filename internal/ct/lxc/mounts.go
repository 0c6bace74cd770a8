package lxc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
)

// superblockFlags are the options that belong to the file system, not to the mount.
func (m Mount) superblockFlags() []string {
	flags := slices.DeleteFunc(slices.Clone(m.Options), func(o string) bool {
		return o != "discard" && o != "lazytime"
	})
	if m.Quota {
		flags = append(flags, "usrjquota=aquota.user", "grpjquota=aquota.group", "jqfmt=vfsv0")
	}
	return flags
}

func (m Mount) attributes() unix.MountAttr {
	var a unix.MountAttr
	for _, o := range m.Options {
		a.Attr_set |= map[string]uint64{
			"noatime": unix.MOUNT_ATTR_NOATIME, "nodev": unix.MOUNT_ATTR_NODEV,
			"noexec": unix.MOUNT_ATTR_NOEXEC, "nosuid": unix.MOUNT_ATTR_NOSUID,
		}[o]
	}
	if a.Attr_set&unix.MOUNT_ATTR_NOATIME != 0 {
		a.Attr_clr = unix.MOUNT_ATTR__ATIME
	}
	if m.ReadOnly {
		a.Attr_set |= unix.MOUNT_ATTR_RDONLY
	}
	return a
}

// mountTree builds a container's file systems in the mount namespace from which LXC starts:
//
//	mnt/volumes/KEY  each volume with its owners as on disk, for freezing and growing it
//	mnt/root         what the container sees
//	mnt/dev/KEY      device nodes with the container's owners
type mountTree struct {
	spec Spec
	// dir exists, and is covered by a tmpfs in that namespace.
	dir string
	// sources are the mounts of the volumes and the directories to bind, by key.
	sources map[string]*os.File
	// userns has the container's ID map; nil for a privileged container.
	userns *os.File
	// unshift presents the container's own IDs instead of the node's. userns then has the inverse map.
	unshift bool
}

func (t *mountTree) path(elements ...string) string {
	return filepath.Join(t.dir, filepath.Join(elements...))
}

func (t *mountTree) close() {
	for key, f := range t.sources {
		f.Close()
		delete(t.sources, key)
	}
	if t.userns != nil {
		t.userns.Close()
	}
}

// userNamespace returns a user namespace with the map. It only serves for idmapped mounts.
func userNamespace(ctx context.Context, m IDMap) (*os.File, error) {
	cmd := exec.CommandContext(ctx, "cat")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWUSER}
	for _, r := range m {
		list := &cmd.SysProcAttr.UidMappings
		if r.Group {
			list = &cmd.SysProcAttr.GidMappings
		}
		*list = append(*list, syscall.SysProcIDMap{ContainerID: r.Container, HostID: r.Host, Size: r.Count})
	}
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("create a user namespace with the container's ID map: %w", err)
	}
	defer func() { _, _ = stdin.Close(), cmd.Wait() }()
	return os.Open(fmt.Sprintf("/proc/%d/ns/user", cmd.Process.Pid))
}

// build runs on a thread of its own, whose mount namespace it replaces.
func (t *mountTree) build() error {
	s := t.spec
	if err := sys.UnshareMounts(); err != nil {
		return err
	}
	if err := unix.Mount("container", t.dir, "tmpfs", unix.MS_NOSUID, "mode=711"); err != nil {
		return fmt.Errorf("mount a tmpfs on %s: %w", t.dir, err)
	}
	err := errors.Join(os.Mkdir(t.path("volumes"), 0o700), makePublicDir(t.path("root")),
		makePublicDir(t.path("dev")))
	if err != nil {
		return err
	}
	mounts := sortedMounts(s.Mounts)
	for i, m := range mounts {
		if err := t.add(m, mounts[:i]); err != nil {
			return err
		}
	}
	for _, d := range s.allDevices() {
		if err := t.addDevice(d); err != nil {
			return err
		}
	}
	return t.addSwitchUser()
}

// buildShared is like build, but makes the root a shared mount, so that later mounts propagate into the running
// container.
func (t *mountTree) buildShared() error {
	if err := t.build(); err != nil {
		return err
	}
	if t.spec.createsDevices() {
		if err := t.spec.writeMknodFilter(true); err != nil {
			return err
		}
	}
	return unix.Mount("", t.path("root"), "", unix.MS_REC|unix.MS_SHARED, "")
}

// sortedMounts puts each directory before its content.
func sortedMounts(all []Mount) []Mount {
	return slices.SortedFunc(slices.Values(all), func(a, b Mount) int { return cmp.Compare(a.Path, b.Path) })
}

// makePublicDir creates a directory that a container's root can traverse, whatever the umask.
func makePublicDir(path string) error {
	if err := os.MkdirAll(path, 0o711); err != nil {
		return err
	}
	return os.Chmod(path, 0o711)
}

// add mounts m in the tree. earlier are the mounts that the tree already has.
func (t *mountTree) add(m Mount, earlier []Mount) error {
	if err := t.addSource(m); err != nil {
		return err
	}
	mount, err := cloneMount(int(t.sources[m.Key].Fd()), "")
	if err != nil {
		return fmt.Errorf("%s: %w", m.Key, err)
	}
	defer mount.Close()
	if err := t.setAttributes(m, mount); err != nil {
		return err
	}
	target, err := t.mountPoint(m, earlier)
	if err != nil {
		return err
	}
	defer target.Close()
	if m.KeepAttrs {
		if err := inheritAttributes(mount, target); err != nil {
			return fmt.Errorf("%s: give it the owner and the mode of %s, for keepattrs: %w", m.Key, m.Path, err)
		}
	}
	if m.Quota { // the quota tools name a file system by its device, which the container cannot open
		var st unix.Stat_t
		if err := unix.Fstat(int(mount.Fd()), &st); err != nil {
			return err
		}
		if err := unix.Mknod(t.path("dev", m.Key), unix.S_IFBLK|0o600, int(st.Dev)); err != nil {
			return err
		}
	}
	return sys.AttachMount(mount, target)
}

func cloneMount(dirFD int, path string) (*os.File, error) {
	fd, err := unix.OpenTree(dirFD, path, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH)
	if err != nil {
		return nil, fmt.Errorf("clone the mount: %w", err)
	}
	return os.NewFile(uintptr(fd), path), nil
}

// addSource makes the source of m a mount of this namespace, which is required to clone it.
func (t *mountTree) addSource(m Mount) error {
	if m.isDevice() {
		mount, err := mountDevice(m)
		if err != nil {
			return err
		}
		t.sources[m.Key] = mount
	} else if m.Bind() {
		dir, err := openBindSource(m)
		if err == nil {
			t.sources[m.Key] = dir
		}
		return err
	}
	path := t.path("volumes", m.Key)
	if err := os.Mkdir(path, 0o700); err != nil {
		return err
	}
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	defer dir.Close()
	return sys.AttachMount(t.sources[m.Key], dir)
}

// shifted reports whether the owners in a file system are already the node's IDs for the container, as in a volume
// from Proxmox VE. IDs that are mapped to themselves do not count.
func (t *mountTree) shifted(root *os.File) bool {
	var st unix.Stat_t
	if unix.Fstat(int(root.Fd()), &st) != nil {
		return false
	}
	_, isContainers := t.spec.IDMap.toHost(false, int(st.Uid))
	return !isContainers && t.spec.IDMap.covers(false, int(st.Uid))
}

// mountPoint opens the directory on which m is mounted, and creates it if necessary. It follows no symbolic link.
func (t *mountTree) mountPoint(m Mount, earlier []Mount) (*os.File, error) {
	root, err := os.OpenFile(t.path("root"), unix.O_PATH, 0)
	if err != nil || m.Path == "/" {
		return root, err
	}
	defer root.Close()
	var parent Mount
	for _, o := range earlier {
		if isBelow(m.Path, o.Path) {
			parent = o
		}
	}
	// The node's root cannot create files through an idmapped mount, so this uses the source.
	if !parent.Bind() { // in a bind mount, creating it would bypass the node's permissions
		err = t.makeDirs(parent, strings.TrimPrefix(strings.TrimPrefix(m.Path, parent.Path), "/"))
	}
	var dir *os.File
	if err == nil {
		dir, err = openBeneath(root, m.Path[1:])
	}
	switch {
	case errors.Is(err, unix.ELOOP):
		return nil, model.Invalidf(m.Key, "mount path %s contains a symbolic link in the container; use its real path",
			m.Path)
	case errors.Is(err, unix.ENOENT) && parent.Bind():
		return nil, model.Invalidf(m.Key, "%s does not exist in the bind mount %s; create that directory first", m.Path,
			parent.Key)
	case err != nil:
		return nil, model.Invalidf(m.Key, "cannot create mount point %s in the container: %v", m.Path, err)
	}
	return dir, nil
}

func openBeneath(dir *os.File, name string) (*os.File, error) {
	fd, err := unix.Openat2(int(dir.Fd()), name, &unix.OpenHow{
		Flags:   unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS,
	})
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}

// makeDirs creates a relative path in the source of parent, for the container's root.
func (t *mountTree) makeDirs(parent Mount, path string) error {
	source := t.sources[parent.Key]
	uid, gid := 0, 0
	if t.shifted(source) {
		uid, gid = t.spec.IDMap.root()
	}
	dir, err := openBeneath(source, ".")
	if err != nil {
		return err
	}
	defer func() { dir.Close() }()
	for name := range strings.SplitSeq(path, "/") {
		next, err := openBeneath(dir, name)
		if errors.Is(err, unix.ENOENT) && !parent.ReadOnly {
			if err = t.mkdir(source, dir, name); err == nil {
				next, err = openBeneath(dir, name)
			}
			if err == nil {
				_ = unix.Fchownat(int(next.Fd()), "", uid, gid, unix.AT_EMPTY_PATH) // a file server may refuse it
			}
		}
		if err != nil {
			return err
		}
		dir.Close()
		dir = next
	}
	return nil
}

// mkdir creates a directory in a volume. [ViewTree] mounts volumes read-only, because a writable mount would wait for
// ext4's multi-mount protection. mkdir remounts one writable only when a mount point is missing.
func (t *mountTree) mkdir(source, dir *os.File, name string) error {
	err := unix.Mkdirat(int(dir.Fd()), name, 0o755)
	if !t.unshift || !errors.Is(err, unix.EROFS) {
		return err
	}
	fs, err := unix.Fspick(int(source.Fd()), "", unix.FSPICK_CLOEXEC|unix.FSPICK_EMPTY_PATH)
	if err != nil {
		return err
	}
	if err := errors.Join(unix.FsconfigSetFlag(fs, "rw"), unix.FsconfigReconfigure(fs), unix.Close(fs)); err != nil {
		return err
	}
	return unix.Mkdirat(int(dir.Fd()), name, 0o755)
}

func (t *mountTree) addDevice(d pveconf.Device) error {
	st, err := statDevice(d)
	if err != nil {
		return err
	}
	uid, okUser := t.spec.IDMap.toHost(false, d.UID)
	gid, okGroup := t.spec.IDMap.toHost(true, d.GID)
	if !okUser || !okGroup {
		return model.Invalidf(d.Key, "the owner %d:%d is not in the container's ID map", d.UID, d.GID)
	}
	path := t.path("dev", d.Key)
	if err := unix.Mknod(path, st.Mode&unix.S_IFMT, int(st.Rdev)); err != nil {
		return fmt.Errorf("%s: create the device node: %w", d.Key, err)
	}
	return errors.Join(os.Chown(path, uid, gid), unix.Chmod(path, d.Mode&0o777))
}
