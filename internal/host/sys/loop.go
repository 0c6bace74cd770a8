//go:build linux

package sys

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// loopAttempts bounds the race with other programs for the next free loop device.
const loopAttempts = 100

// AttachLoop attaches a free loop device to the file image, creates a device node for it at path and returns it open.
// The kernel detaches the device when its last user closes it, so a crash leaves nothing behind.
func AttachLoop(image, path string) (*os.File, error) {
	backing, err := os.OpenFile(image, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer backing.Close()
	return attachLoop(backing, 0, func(index int) (*os.File, error) {
		if err := makeLoopNode(index, path); err != nil {
			return nil, err
		}
		return os.OpenFile(path, os.O_RDWR, 0)
	}, func() error { return os.Remove(path) })
}

// AttachDirectLoop is like [AttachLoop] for an open file, which the device accesses with direct I/O. The name of the
// returned file is /dev/loopN. The device is read-only if backing is.
func AttachDirectLoop(backing *os.File) (*os.File, error) {
	return attachLoop(backing, unix.LO_FLAGS_DIRECT_IO, func(index int) (*os.File, error) {
		path := fmt.Sprintf("/dev/loop%d", index)
		if err := makeLoopNode(index, path); err != nil && !errors.Is(err, unix.EEXIST) {
			return nil, err
		}
		return os.OpenFile(path, os.O_RDWR, 0)
	}, func() error { return nil })
}

// attachLoop calls open for a free device, and undo if that device could not be configured.
func attachLoop(
	backing *os.File, flags uint32, open func(index int) (*os.File, error), undo func() error,
) (*os.File, error) {
	control, err := os.OpenFile("/dev/loop-control", os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer control.Close()
	config := unix.LoopConfig{
		Fd: uint32(backing.Fd()), Size: 512,
		Info: unix.LoopInfo64{Flags: flags | unix.LO_FLAGS_AUTOCLEAR},
	}
	for range loopAttempts {
		var index int
		var device *os.File
		if index, err = unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE); err != nil {
			break
		}
		if device, err = open(index); errors.Is(err, unix.ENXIO) && undo() == nil { // it is being detached
			continue
		} else if err != nil {
			break
		}
		if err = unix.IoctlLoopConfigure(int(device.Fd()), &config); err == nil {
			return device, nil
		}
		if err = errors.Join(err, device.Close(), undo()); !errors.Is(err, unix.EBUSY) {
			break
		}
	}
	return nil, fmt.Errorf("attach a loop device to %s: %w", backing.Name(), err)
}

// makeLoopNode creates a device node, because a container's /dev does not show new devices.
func makeLoopNode(index int, path string) error {
	number, err := os.ReadFile(fmt.Sprintf("/sys/block/loop%d/dev", index))
	if err != nil {
		return err
	}
	var major, minor uint32
	if _, err := fmt.Sscanf(string(number), "%d:%d", &major, &minor); err != nil {
		return err
	}
	return unix.Mknod(path, unix.S_IFBLK|0o600, int(unix.Mkdev(major, minor)))
}

// BlockDeviceNodes returns the block device nodes directly in dir, by device number ("8:16").
func BlockDeviceNodes(dir string) (map[string][]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	nodes := map[string][]string{}
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		var st unix.Stat_t
		if e.Type() == os.ModeDevice && unix.Lstat(path, &st) == nil {
			number := fmt.Sprintf("%d:%d", unix.Major(st.Rdev), unix.Minor(st.Rdev))
			nodes[number] = append(nodes[number], path)
		}
	}
	return nodes, nil
}
