//go:build linux

package sys

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// FileSystemOption is a mount option. An empty Value makes it a flag.
type FileSystemOption struct{ Key, Value string }

func (o FileSystemOption) String() string {
	if o.Value == "" {
		return o.Key
	}
	return o.Key + "=" + o.Value
}

// MountError is an error of CreateMount.
type MountError struct {
	Option  string // the option that the kernel refused, or ""
	Message string // the kernel's message, often ""
	Err     error
}

func (e *MountError) Error() string {
	if e.Message != "" {
		return e.Message
	}
	return e.Err.Error()
}

func (e *MountError) Unwrap() error { return e.Err }

// CreateMount creates a detached mount. AttachMount attaches it, and closing the file releases it. attributes are
// unix.MOUNT_ATTR_… flags. It waits for a file server for as long as the kernel does. Its errors are *MountError.
func CreateMount(kind string, options []FileSystemOption, attributes int) (*os.File, error) {
	fd, err := unix.Fsopen(kind, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return nil, &MountError{Err: fmt.Errorf("file system %s: %w", kind, err)}
	}
	defer func() { _ = unix.Close(fd) }()
	for _, o := range options {
		if err := configure(fd, o); err != nil {
			return nil, &MountError{o.String(), kernelMessages(fd), err}
		}
	}
	if err := unix.FsconfigCreate(fd); err != nil {
		return nil, &MountError{"", kernelMessages(fd), err}
	}
	mount, err := unix.Fsmount(fd, unix.FSMOUNT_CLOEXEC, attributes)
	if err != nil {
		return nil, &MountError{"", kernelMessages(fd), err}
	}
	return os.NewFile(uintptr(mount), kind), nil
}

// KnowsFileSystem reports whether this process could mount a type of file system: the kernel supports it, possibly
// after loading a module, and permits the attempt.
func KnowsFileSystem(kind string) bool {
	fd, err := unix.Fsopen(kind, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return false
	}
	_ = unix.Close(fd)
	return true
}

func configure(fd int, o FileSystemOption) error {
	if o.Value == "" {
		return unix.FsconfigSetFlag(fd, o.Key)
	}
	return unix.FsconfigSetString(fd, o.Key, o.Value)
}

// kernelMessages returns the errors in the log of a failed file system context. Its lines begin with "e ", "w " or "i
// ".
func kernelMessages(fd int) string {
	var messages []string
	buf := make([]byte, 1024)
	for {
		n, err := unix.Read(fd, buf)
		if err != nil || n <= 0 {
			return strings.Join(messages, "; ")
		}
		if line, isError := strings.CutPrefix(strings.TrimSpace(string(buf[:n])), "e "); isError {
			messages = append(messages, line)
		}
	}
}

// HoldMountPoint opens a directory that is to be mounted on, and locks it against other callers until the file is
// closed. It returns unix.EWOULDBLOCK if another caller holds it. If something is already mounted there, it returns
// unix.EXDEV without accessing that file system, which may hang.
func HoldMountPoint(path string) (*os.File, error) {
	f, err := openUnmounted(path)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	again, err := openUnmounted(path) // the previous holder may have mounted
	if err != nil {
		f.Close()
		return nil, err
	}
	again.Close()
	return f, nil
}

// openUnmounted opens a directory unless something is mounted on it.
func openUnmounted(path string) (*os.File, error) {
	parent, err := os.OpenFile(filepath.Dir(path), unix.O_PATH|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	defer parent.Close()
	fd, err := unix.Openat2(int(parent.Fd()), filepath.Base(path), &unix.OpenHow{
		Flags: unix.O_RDONLY | unix.O_DIRECTORY | unix.O_NOFOLLOW | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_XDEV,
	})
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	return os.NewFile(uintptr(fd), path), nil
}

// AttachMount attaches the result of CreateMount to a directory.
func AttachMount(mount, dir *os.File) error {
	err := unix.MoveMount(int(mount.Fd()), "", int(dir.Fd()), "",
		unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH)
	if err != nil {
		return fmt.Errorf("mount on %s: %w", dir.Name(), err)
	}
	return nil
}
