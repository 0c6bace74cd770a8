package lxc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qmp"
)

const (
	// openTimeout bounds the time until qemu-storage-daemon has opened its images. It is the same as for a VM.
	openTimeout = 30 * time.Second
	// releaseTimeout bounds the wait for an unmount by another process, and for the daemon's exit.
	releaseTimeout = 30 * time.Second
)

// VolumeOptions say how [WithVolume] opens a volume.
type VolumeOptions struct {
	// Format creates an empty file system first.
	Format   bool
	ReadOnly bool
}

// WithVolume mounts the file system in img and calls f with its root directory. The mount has no path: use the file as
// the base of openat(2), and close everything that was opened through it before f returns. Owners are as on disk.
// dir is a directory for runtime files. It is created if necessary and may be shared.
//
// If the result is nil, all writes have reached the storage. No mount, loop device or process remains, even if this
// process is killed. When ctx ends, further I/O fails. Errors: storage.ErrInUse, storage.ErrNoSpace,
// storage.ErrUnreachable, model.ErrNotFound, and model.ErrInvalid if the image has no usable file system.
func WithVolume(ctx context.Context, dir string, img Image, o VolumeOptions, f func(root *os.File) error) error {
	return withMount(ctx, volumeExport(dir, "volume", img, o.ReadOnly), o.Format, func(_, root *os.File) error {
		return f(root)
	})
}

func volumeExport(dir, key string, img Image, readOnly bool) export {
	return newExport(filepath.Join(dir, "exports"), key, img, readOnly)
}

// withMount calls f with the detached mount of a volume and with its root directory.
func withMount(ctx context.Context, e export, format bool, f func(mount, root *os.File) error) error {
	if e.Image.IsSubvolume() && !format {
		return e.withSubvolume(f)
	}
	return withDevice(ctx, e, func(e export, device *os.File) error {
		if format {
			// New volumes are empty, so there is nothing to discard. 4 KiB blocks and 256-byte inodes suit a small
			// volume after it has grown. Without ea_inode, all extended attributes of a file must fit into one block.
			err := runTool(ctx, device, 0, "mkfs.ext4", "-q", "-F", "-b", "4096", "-I", "256", "-O", "ea_inode",
				"-E", "nodiscard")
			if err != nil {
				return err
			}
		}
		return e.withMount(f)
	})
}

// withMount mounts the export, which has a loop device, for the duration of f.
func (e export) withMount(f func(mount, root *os.File) error) error {
	mount, err := e.mount()
	if err != nil {
		return err
	}
	defer mount.Close()
	attr := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NODEV | unix.MOUNT_ATTR_NOSUID}
	if err := unix.MountSetattr(int(mount.Fd()), "", unix.AT_EMPTY_PATH, &attr); err != nil {
		return fmt.Errorf("restrict the mount of %s: %w", e.Image.Path, err)
	}
	root, err := openRoot(mount)
	if err != nil {
		return err
	}
	defer root.Close()
	if err := f(mount, root); err != nil || e.ReadOnly {
		return err
	}
	return unix.Syncfs(int(root.Fd()))
}

// Grow extends the file system in img, which must not be mounted, to the size of the image. Errors as [WithVolume].
func Grow(ctx context.Context, dir string, img Image) error {
	if img.IsSubvolume() {
		return nil
	}
	return withDevice(ctx, volumeExport(dir, "volume", img, false), func(_ export, device *os.File) error {
		const corrected = 1 // e2fsck's exit status
		if err := runTool(ctx, device, corrected, "e2fsck", "-f", "-p"); err != nil {
			return err
		}
		return runTool(ctx, device, 0, "resize2fs")
	})
}

// Check checks the file system in img without changing it. The error has the problems that e2fsck found. After a
// crash, mount the volume first, which replays its journal.
func Check(ctx context.Context, dir string, img Image) error {
	return withDevice(ctx, volumeExport(dir, "volume", img, true), func(_ export, device *os.File) error {
		return runTool(ctx, device, 0, "e2fsck", "-f", "-n")
	})
}

// runTool runs a program of e2fsprogs on device. Exit statuses up to tolerated are no error.
func runTool(ctx context.Context, device *os.File, tolerated int, program string, args ...string) error {
	_, status, err := toolOutput(ctx, device, "volume", program, args...)
	if status >= 0 && status <= tolerated {
		return nil
	}
	return err
}

// toolOutput runs a program of e2fsprogs on device, which its output calls name. status is -1 if it did not exit.
func toolOutput(
	ctx context.Context, device *os.File, name, program string, args ...string,
) (output string, status int, err error) {
	cmd := exec.CommandContext(ctx, program, append(args, device.Name())...)
	out, err := cmd.CombinedOutput()
	output = strings.ReplaceAll(string(out[max(0, len(out)-maxOutput):]), device.Name(), name)
	text := output[max(0, len(output)-1000):]
	switch {
	case err == nil:
		return output, 0, nil
	case errors.Is(err, exec.ErrNotFound):
		return "", -1, notInstalled(program, "e2fsprogs")
	case strings.Contains(text, "Input/output error"):
		err = unix.EIO
	case strings.Contains(text, "No space left on device"):
		err = unix.ENOSPC
	}
	return output, cmd.ProcessState.ExitCode(), fmt.Errorf("%s: %w: %s", program, err, oneLine(text))
}

// withDevice serves e on a loop device for the duration of f.
func withDevice(ctx context.Context, e export, f func(export, *os.File) error) error {
	return withDeviceIn(ctx, e, confinement{}, f)
}

// confinement is for a storage daemon that the guard (the node's self-fencing daemon) may freeze or kill when the node
// loses its HA lease. Both fields are optional.
type confinement struct {
	// cgroup is entered before the daemon's first instruction. It is never created here.
	cgroup sys.Cgroup
	// exited is called when the daemon has exited, for whatever reason.
	exited func()
}

func withDeviceIn(ctx context.Context, e export, c confinement, f func(export, *os.File) error) (err error) {
	dir, img := filepath.Dir(e.File), e.Image
	if img.IsSubvolume() {
		return errNoImage(e)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	socket, childEnd, err := socketPair()
	if err != nil {
		return err
	}
	defer socket.Close()
	d, err := newDaemon(ctx, dir, []export{e}, childEnd, false)
	if err != nil {
		return err
	}
	defer d.close()
	if c.cgroup != "" {
		const enter = `echo 0 >"$0/cgroup.procs" && exec "$@"`
		d.cmd.Args = append([]string{"sh", "-c", enter, string(c.cgroup), d.cmd.Path}, d.cmd.Args[1:]...)
		d.cmd.Path = "/bin/sh"
	}
	exited, err := d.startWithDeathSignal()
	if err != nil {
		return fmt.Errorf("start %s: %w", DaemonBinary, err)
	}
	if c.exited != nil {
		go func() { <-exited; c.exited() }()
	}
	kill := func() { _ = d.cmd.Process.Kill() } // it may have exited
	defer func() {
		kill()
		select {
		case <-exited:
		case <-time.After(releaseTimeout):
			err = errors.Join(err, storage.Unreachablef("%s does not exit: the storage of %s is not responding",
				DaemonBinary,
				img.Path))
		}
	}()
	openCtx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	conn, err := qmp.NewConn(openCtx, socket)
	if err != nil {
		return d.explain(openCtx, err)
	}
	d.release() // the last close can block, so leave it to the daemon
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, kill)()
	device, err := e.attach(ctx, d.cmd.Process.Pid)
	if err != nil {
		return err
	}
	defer device.Close()
	if err = f(e, device); err == nil {
		err = flush(ctx, device, e.ReadOnly)
	}
	device.Close()
	releaseCtx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	// Also after an error: a killed daemon would keep its lock on an RBD image for a while.
	if releaseErr := errors.Join(awaitDetached(releaseCtx, e), quit(releaseCtx, conn),
		waitFor(releaseCtx, exited)); err == nil {
		err = releaseErr
	}
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return explainWrite(img, err)
}

// flush waits until the device is unmounted, and returns the error of any write that did not reach the storage.
// A child between fork and exec can delay the unmount.
func flush(ctx context.Context, device *os.File, readOnly bool) error {
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	err := poll(ctx, func() bool {
		fd, err := unix.Open(device.Name(), unix.O_RDONLY|unix.O_EXCL|unix.O_CLOEXEC, 0)
		return err == nil && unix.Close(fd) == nil
	})
	if err != nil {
		return fmt.Errorf("unmount the volume: a file is still open: %w", err)
	}
	if readOnly {
		return nil
	}
	return device.Sync()
}

func waitFor(ctx context.Context, done <-chan struct{}) error {
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// explainWrite distinguishes a full storage from other errors. ext4 reports most failed writes as EIO or EROFS.
func explainWrite(img Image, err error) error {
	if !errors.Is(err, unix.EIO) && !errors.Is(err, unix.EROFS) && !errors.Is(err, unix.ENOSPC) {
		return err
	}
	const nearlyFull = 4 << 20 // a failed write of one request can leave this much
	if fs, bad := sys.StatFS(img.Path); bad == nil && !strings.HasPrefix(img.Path, "/dev/") &&
		fs.Available < nearlyFull {
		return model.Errorf(storage.ErrNoSpace, "cannot write to %s: its storage is full (%v)", img.Path, err)
	}
	if errors.Is(err, unix.EIO) {
		return fmt.Errorf("cannot write to %s; check that its storage is online and has free space: %w", img.Path, err)
	}
	return err
}
