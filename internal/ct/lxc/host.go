package lxc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qemu"
)

// cgroupRoot is the only place where LXC looks for the hierarchy.
const cgroupRoot = "/sys/fs/cgroup"

// CheckHost says why this node cannot start s. It creates nothing, and does not look at the volumes.
func CheckHost(s Spec) error {
	if _, err := exec.LookPath("lxc-start"); err != nil {
		return notInstalled("LXC", "the packages lxc and uidmap")
	}
	if _, err := exec.LookPath(DaemonBinary); err != nil {
		return noDaemon()
	}
	if _, err := qemu.RequireSupported(context.Background(), DaemonBinary); err != nil {
		return err
	}
	for _, device := range []string{"/dev/fuse", "/dev/loop-control"} {
		if _, err := os.Stat(device); err != nil {
			return model.Errorf(model.ErrUnavailable, "containers need %s: load the kernel modules fuse and loop",
				device)
		}
	}
	var fs unix.Statfs_t
	if err := unix.Statfs(cgroupRoot, &fs); err != nil || fs.Type != unix.CGROUP2_SUPER_MAGIC {
		return model.Errorf(model.ErrUnavailable, "containers need cgroup v2 at %s: boot with "+
			"systemd.unified_cgroup_hierarchy=1", cgroupRoot)
	}
	if err := checkSubordinateIDs(s.IDMap); err != nil {
		return err
	}
	for _, m := range s.Mounts {
		if !m.Bind() || m.isDevice() {
			continue
		}
		dir, err := openBindSource(m)
		if err != nil {
			return err
		}
		dir.Close()
	}
	for _, d := range s.Devices {
		if _, err := statDevice(d); err != nil {
			return err
		}
	}
	return nil
}

// checkSubordinateIDs fails early for a map that newuidmap, which LXC uses if it is installed, would reject.
func checkSubordinateIDs(m IDMap) error {
	if _, err := exec.LookPath("newuidmap"); err != nil {
		return nil //nolint:nilerr // LXC writes the map itself
	}
	for _, r := range m {
		file := map[bool]string{false: "/etc/subuid", true: "/etc/subgid"}[r.Group]
		text, _ := os.ReadFile(file) // a missing file grants nothing
		if !grants(string(text), r) {
			return model.Errorf(model.ErrUnavailable, "root may not use the IDs of this container: "+
				"run `echo root:%d:%d >> %s`", r.Host, r.Count, file)
		}
	}
	return nil
}

// grants reports whether root's entries of /etc/subuid or /etc/subgid together contain the range.
func grants(text string, r IDRange) bool {
	next := r.Host
	for before := -1; before != next; {
		before = next
		for line := range strings.Lines(text) {
			f := strings.Split(strings.TrimSpace(line), ":")
			if len(f) != 3 || f[0] != "root" && f[0] != "0" {
				continue
			}
			first, err1 := strconv.Atoi(f[1])
			count, err2 := strconv.Atoi(f[2])
			if err1 == nil && err2 == nil && first <= next && next < first+count {
				next = first + count
			}
		}
	}
	return next >= r.Host+r.Count
}

// openBindSource follows no symbolic link: a container that can write to a parent directory could plant one.
func openBindSource(m Mount) (*os.File, error) {
	fd, err := unix.Openat2(unix.AT_FDCWD, m.Volume, &unix.OpenHow{
		Flags: unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS,
	})
	switch {
	case errors.Is(err, unix.ELOOP):
		return nil, model.Invalidf(m.Key, "%s contains a symbolic link; use the directory's real path", m.Volume)
	case errors.Is(err, unix.ENOTDIR):
		return nil, model.Invalidf(m.Key, "%s is neither a directory nor a block device", m.Volume)
	case err != nil:
		return nil, model.Errorf(model.ErrNotFound, "%s: cannot open directory %s on this node: %v",
			m.Key, m.Volume, err)
	}
	return os.NewFile(uintptr(fd), m.Volume), nil
}

// isDevice reports whether the mount is a block device of the node.
func (m Mount) isDevice() bool {
	var st unix.Stat_t
	return m.Bind() && strings.HasPrefix(m.Volume, "/dev/") && unix.Stat(m.Volume, &st) == nil &&
		st.Mode&unix.S_IFMT == unix.S_IFBLK
}

// mountDevice mounts the file system on a block device of the node, without attaching it anywhere.
func mountDevice(m Mount) (*os.File, error) {
	kind, _ := exec.CommandContext(context.Background(), "blkid", "-p", "-o", "value", "-s", "TYPE", m.Volume).Output()
	if len(kind) == 0 {
		return nil, model.Invalidf(m.Key, "found no file system on %s; create one, or use dev[n] for the device",
			m.Volume)
	}
	options := []sys.FileSystemOption{{Key: "source", Value: m.Volume}}
	for _, flag := range m.superblockFlags() {
		options = append(options, sys.FileSystemOption{Key: flag})
	}
	if m.ReadOnly {
		options = append(options, sys.FileSystemOption{Key: "ro"})
	}
	mount, err := sys.CreateMount(strings.TrimSpace(string(kind)), options, unix.MOUNT_ATTR_NODEV)
	if err != nil {
		return nil, fmt.Errorf("%s: mount %s: %w", m.Key, m.Volume, err)
	}
	return mount, nil
}

func statDevice(d pveconf.Device) (st unix.Stat_t, err error) {
	if err := unix.Stat(d.Path, &st); err != nil {
		return st, model.Errorf(model.ErrNotFound, "%s: cannot find device %s on this node: %v", d.Key, d.Path, err)
	}
	if kind := st.Mode & unix.S_IFMT; kind != unix.S_IFCHR && kind != unix.S_IFBLK {
		return st, model.Invalidf(d.Key, "%s is not a device", d.Path)
	}
	return st, nil
}

// HasAppArmor reports whether LXC can confine containers with AppArmor on this node.
func HasAppArmor() bool {
	enabled, _ := os.ReadFile("/sys/module/apparmor/parameters/enabled")
	_, noParser := exec.LookPath("apparmor_parser")
	_, noInterface := os.Stat("/sys/kernel/security/apparmor/profiles")
	return strings.HasPrefix(string(enabled), "Y") && noParser == nil && noInterface == nil
}

// Version returns the version of the node's LXC, or "" if it is not installed or does not run.
func Version(ctx context.Context) string {
	out, err := exec.CommandContext(ctx, "lxc-start", "--version").Output()
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(out))
}

const lxcfsDir = "/var/lib/lxcfs"

// inspectHost collects the facts for a container in the cgroup group, whose controllers are enabled.
func inspectHost(group string) (hostInfo, error) {
	// LXC counts from the cgroup of process 1, without systemd's init.scope.
	text, err := os.ReadFile("/proc/1/cgroup")
	if err != nil {
		return hostInfo{}, err
	}
	_, base, _ := strings.Cut(string(text), "0::")
	base = filepath.Join(cgroupRoot, strings.TrimSuffix(strings.TrimSpace(base), "/init.scope"))
	relative, err := filepath.Rel(base, group)
	if err != nil || !filepath.IsLocal(relative) {
		return hostInfo{}, model.Errorf(model.ErrUnavailable, "containers need their cgroup %s to be below %s",
			group, base)
	}
	controllers, _ := os.ReadFile(filepath.Join(group, payloadCgroup, "cgroup.controllers"))
	h := hostInfo{
		cgroup: relative, appArmor: HasAppArmor(), pids: slices.Contains(strings.Fields(string(controllers)), "pids"),
	}
	if _, err := os.Stat(filepath.Join(lxcfsDir, "proc/meminfo")); err == nil {
		h.lxcfs = lxcfsDir
	}
	return h, nil
}
