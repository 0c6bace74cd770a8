package lxc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// Maintenance gives the node access to the volumes of a container, whether it runs or not. Errors as [WithVolume].
type Maintenance struct {
	// Dir is a directory for runtime files, as for [WithVolume].
	Dir string
	// Running is nil for a stopped container.
	Running *Process
	// Cgroup, if set, holds the storage daemons that serve a stopped container's volumes, so that the guard (the node's
	// self-fencing daemon) can stop them when the node loses its HA lease.
	Cgroup sys.Cgroup
}

// withVolume calls f with a detached mount of a volume and with its root directory. exited may be nil; see
// [confinement].
func (v Maintenance) withVolume(ctx context.Context, m Mount, exited func(), f func(mount, root *os.File) error) error {
	if v.Running == nil {
		e := volumeExport(v.Dir, m.Key, m.Image, m.ReadOnly)
		if m.Image.IsSubvolume() {
			return e.withSubvolume(f)
		}
		return withDeviceIn(ctx, e, confinement{v.Cgroup, exited}, func(e export, _ *os.File) error {
			return e.withMount(f)
		})
	}
	mount, err := v.Running.cloneVolume(m.Key)
	if err != nil {
		return err
	}
	defer mount.Close()
	root, err := openRoot(mount)
	if err != nil {
		return err
	}
	defer root.Close()
	return f(mount, root)
}

// cloneVolume returns a detached mount of a volume. Only the namespace that has a mount can clone it.
func (p *Process) cloneVolume(key string) (mount *os.File, err error) {
	if p.Frozen() {
		return nil, p.checkNotPaused()
	}
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", p.PID()))
	if err != nil {
		return nil, notRunning(p.state.Spec.VMID)
	}
	defer ns.Close()
	root, err := p.openVolume(key)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	err = sys.OnThread(func() error {
		if err := unix.Unshare(unix.CLONE_FS); err != nil {
			return err
		}
		if err := unix.Setns(int(ns.Fd()), unix.CLONE_NEWNS); err != nil {
			return err
		}
		fd, err := unix.OpenTree(int(root.Fd()), "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH)
		if err == nil {
			mount = os.NewFile(uintptr(fd), key)
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("clone the mount of %s: %w", key, err)
	}
	return mount, nil
}

// Space returns the size and use of a volume or bind mount. It writes nothing, and needs no Cgroup.
func (v Maintenance) Space(ctx context.Context, m Mount) (fs sys.FileSystem, err error) {
	m.ReadOnly = m.ReadOnly || v.Running == nil
	if m.isDevice() {
		mount, err := mountDevice(m)
		if err != nil {
			return fs, err
		}
		defer mount.Close()
		return sys.StatFS(fmt.Sprintf("/proc/self/fd/%d", mount.Fd()))
	} else if m.Bind() {
		return sys.StatFS(m.Volume)
	}
	err = v.withVolume(ctx, m, nil, func(_, root *os.File) (err error) {
		fs, err = sys.StatFS(fmt.Sprintf("/proc/self/fd/%d", root.Fd()))
		return err
	})
	return fs, err
}

// Trim discards the unused blocks of a volume and returns their size. If the discards would be ignored, the error is
// that of qemu.Disk.CheckDiscards or errors.ErrUnsupported.
func (v Maintenance) Trim(ctx context.Context, m Mount) (trimmed int64, err error) {
	const fiTrim = 0xc0185879
	const step = 1 << 30 // bytes per ioctl, which cannot be canceled
	if err := v.checkDiscards(ctx, m); err != nil {
		return 0, err
	}
	err = v.withVolume(ctx, m, nil, func(_, root *os.File) error {
		if err := unix.Syncfs(int(root.Fd())); err != nil { // deleted blocks are free only after a commit
			return err
		}
		for start := uint64(0); ctx.Err() == nil; start += step {
			r := struct{ start, length, minimum uint64 }{start, step, 0}
			_, _, errno := unix.Syscall(unix.SYS_IOCTL, root.Fd(), fiTrim, uintptr(unsafe.Pointer(&r)))
			if errno == unix.EINVAL && start > 0 { // beyond the end
				return nil
			} else if errno != 0 {
				return errno
			}
			trimmed += int64(r.length)
		}
		return context.Cause(ctx)
	})
	return trimmed, err
}

// checkDiscards fails if the storage daemon that serves the volume, or would serve it, ignores discards.
func (v Maintenance) checkDiscards(ctx context.Context, m Mount) error {
	if v.Running != nil {
		for _, e := range v.Running.exports() {
			if e.Key == m.Key && !e.Direct {
				return e.disk().CheckDiscards(ctx)
			}
		}
		return nil
	}
	version, err := qemu.RequireSupported(ctx, DaemonBinary)
	if err != nil {
		return err
	}
	return export{Key: m.Key, Image: m.Image, QEMU: version}.disk().CheckDiscards(ctx)
}

// FsckOptions say how thoroughly [Maintenance.Fsck] works.
type FsckOptions struct {
	// Force checks a file system that is marked as clean.
	Force bool
	// Repair also makes the repairs that can lose data. It implies Force.
	Repair bool
}

// Fsck checks and repairs a volume of a stopped container, and returns the output of e2fsck. The error is
// model.ErrInvalid if problems remain.
func (v Maintenance) Fsck(ctx context.Context, m Mount, o FsckOptions) (output string, err error) {
	args := []string{"-p"}
	if o.Repair {
		args = []string{"-y", "-f"}
	} else if o.Force {
		args = append(args, "-f")
	}
	e := volumeExport(v.Dir, m.Key, m.Image, false)
	err = withDeviceIn(ctx, e, confinement{cgroup: v.Cgroup}, func(_ export, device *os.File) (err error) {
		const corrected, uncorrected = 1, 4 // bits of e2fsck's exit status
		var status int
		output, status, err = toolOutput(ctx, device, m.Key, "e2fsck", args...)
		switch {
		case status > 0 && status&uncorrected != 0:
			return model.Errorf(model.ErrInvalid, "the file system of %s still has errors", m.Key)
		case status == corrected:
			return nil
		}
		return err
	})
	return output, err
}

// errDaemonExited ends a mount whose volumes are no longer served.
var errDaemonExited = errors.New("the storage daemon was killed, as happens when the node is fenced; recent writes " +
	"may have been lost")

// explainLoss attributes the errors that follow a daemon's exit to that exit, not to the storage.
func explainLoss(err, cause error) error {
	if errors.Is(cause, errDaemonExited) && !errors.Is(err, storage.ErrUnreachable) {
		return cause
	}
	return err
}
