package lxc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

// inRootOf is the name of path in the mount namespace of a process.
func inRootOf(pid int, path string) string { return fmt.Sprintf("/proc/%d/root%s", pid, path) }

// attach creates a loop device on the export's file, in the mount namespace of the given process, or returns the device
// of a direct volume.
func (e *export) attach(ctx context.Context, pid int) (*os.File, error) {
	if e.Direct {
		return e.attachImage(ctx)
	}
	flag := os.O_RDWR
	if e.ReadOnly {
		flag = os.O_RDONLY
	}
	// Not os.OpenFile: Go's poller would send a FUSE request to the file's server while it blocks the runtime.
	fd, err := unix.Open(inRootOf(pid, e.File), flag|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open the export of %s: %w", e.Key, err)
	}
	file := os.NewFile(uintptr(fd), e.Image.Path)
	defer file.Close()
	// Before Linux 6.17, a loop device takes the cached size of its file, which is 0 until the first stat.
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return nil, fmt.Errorf("get the size of %s: %w", e.Key, err)
	}
	loop, err := sys.AttachDirectLoop(file)
	if err != nil {
		return nil, err
	}
	e.Loop = loop.Name()
	return loop, nil
}

// attached reports whether the export still has its loop device, or its block device is still mounted.
func (e export) attached() bool {
	if e.Loop == "" {
		return false
	} else if e.OnDevice {
		return e.loopSequence() == e.Sequence && claimed(e.Loop)
	}
	name, err := os.ReadFile(filepath.Join("/sys/block", filepath.Base(e.Loop), "loop/backing_file"))
	if e.Direct {
		return err == nil && e.loopSequence() == e.Sequence
	}
	// The path is "/" once the storage daemon's mount namespace is gone; the device then serves nothing.
	return err == nil && strings.Contains(string(name), filepath.Base(e.File))
}

// awaitDetached waits until the file systems on the exports are unmounted and their loop devices are gone.
func awaitDetached(ctx context.Context, exports ...export) error {
	for _, e := range exports {
		if err := poll(ctx, func() bool { return !e.attached() }); err != nil {
			return fmt.Errorf("%s is still in use on %s: %w", e.Key, e.Loop, err)
		}
	}
	return nil
}

// poll waits for a condition that the kernel does not announce.
func poll(ctx context.Context, done func() bool) error {
	for delay := time.Millisecond; !done(); delay = min(2*delay, 100*time.Millisecond) {
		if !wait.Sleep(ctx, delay) {
			return context.Cause(ctx)
		}
	}
	return nil
}

// mount mounts the file system on the export's loop device. The mount is not attached to any directory.
func (e export) mount(extra ...string) (*os.File, error) {
	if e.Image.IsSubvolume() {
		return e.mountSubvolume()
	}
	options := []sys.FileSystemOption{{Key: "source", Value: e.Loop}, {Key: "errors", Value: "remount-ro"}}
	attributes := 0
	if e.ReadOnly {
		extra, attributes = append(extra, "ro"), unix.MOUNT_ATTR_RDONLY
	}
	if e.overlay { // the journal is replayed into the overlay
		extra = append(extra, "ro", "noinit_itable")
	}
	for _, flag := range extra {
		key, value, _ := strings.Cut(flag, "=")
		options = append(options, sys.FileSystemOption{Key: key, Value: value})
	}
	var mount *os.File
	var err error
	if e.Direct {
		// If the storage fills up before the volume is frozen, the first failed write must stop the journal. The volume
		// is then as after a power cut. A file system without a journal may refuse the option.
		abort := sys.FileSystemOption{Key: "data_err", Value: "abort"}
		mount, err = sys.CreateMount("ext4", append(options, abort), attributes)
	}
	if !e.Direct || errors.Is(err, unix.EINVAL) {
		mount, err = sys.CreateMount("ext4", options, attributes)
	}
	if e.ReadOnly && errors.Is(err, unix.EROFS) { // the journal cannot be replayed
		mount, err = sys.CreateMount("ext4", append(options, sys.FileSystemOption{Key: "norecovery"}), attributes)
	}
	switch {
	case errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EUCLEAN) || errors.Is(err, unix.EBADMSG):
		return nil, model.Errorf(model.ErrInvalid, "cannot mount %s: it has no ext4 file system, or a damaged one (%v)",
			e.Image.Path, err)
	case err != nil:
		return nil, fmt.Errorf("mount %s: %w", e.Image.Path, err)
	}
	return mount, nil
}

// openRoot opens the root directory of a mount for reading.
func openRoot(mount *os.File) (*os.File, error) {
	fd, err := unix.Openat(int(mount.Fd()), ".", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open the volume's root directory: %w", err)
	}
	return os.NewFile(uintptr(fd), "/"), nil
}

// openLoop opens the export's loop device. It returns nil if there is none anymore.
func (e export) openLoop() *os.File {
	loop, err := os.Open(e.Loop)
	if err != nil {
		return nil
	}
	if !e.attached() { // checked while it is open and cannot be reused
		loop.Close()
		return nil
	}
	return loop
}

// withRoot calls f with the root directory of a file system that is still mounted somewhere, if it is.
func (e export) withRoot(f func(root *os.File) error) error {
	loop := e.openLoop()
	if loop == nil {
		return nil
	}
	defer loop.Close()
	mount, err := e.mount()
	if err != nil {
		return err
	}
	defer mount.Close()
	root, err := openRoot(mount)
	if err != nil {
		return err
	}
	defer root.Close()
	return f(root)
}

// traffic returns the bytes that the loop device has read and written for this export.
func (e export) traffic() (read, written int64) {
	text, _ := os.ReadFile(filepath.Join("/sys/block", filepath.Base(e.Loop), "stat"))
	fields := strings.Fields(string(text))
	const sectorsRead, sectorsWritten, sector = 2, 6, 512
	if len(fields) <= sectorsWritten {
		return 0, 0
	}
	read, _ = strconv.ParseInt(fields[sectorsRead], 10, 64)
	written, _ = strconv.ParseInt(fields[sectorsWritten], 10, 64)
	return read*sector - e.Read, written*sector - e.Written
}
