// Package inroot reads and writes files below the root directory of a container, whose content is untrusted.
//
// Invariants: the kernel resolves every path as if that directory were "/" (openat2 with RESOLVE_IN_ROOT), so no
// symbolic link and no ".." leads out of it. Only regular files and directories are ever opened, so a FIFO cannot block
// and a device node reaches no driver. Only the directory's descriptor is used: it may be a detached mount.
// Start reading at [Root].
package inroot

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

var (
	// ErrNotRegular means that a path names a directory, a FIFO, a socket or a device.
	ErrNotRegular = errors.New("not a regular file")
	// ErrTooLarge means that a file or a directory exceeds the caller's limit.
	ErrTooLarge = errors.New("too large")
)

// Root is a container's root directory. Names are paths as the container sees them. Errors are *fs.PathError.
type Root struct{ dir *os.File }

// New uses dir, which the caller closes afterwards. It may have been opened with O_PATH.
func New(dir *os.File) Root { return Root{dir} }

// The user and group IDs of an unprivileged container on the node.
const firstID, idCount = 100000, 65536

// Owner is the user and group ID that the container's root has on disk. It is 0, except in a volume of Proxmox VE,
// which stores shifted IDs. New files and directories get this owner.
func (r Root) Owner() int {
	var st unix.Stat_t
	if unix.Fstat(int(r.dir.Fd()), &st) == nil && st.Uid >= firstID && st.Uid < firstID+idCount {
		return firstID
	}
	return 0
}

// maxRetries bounds the retries of a lookup, which the kernel abandons if any rename or mount happens meanwhile.
const maxRetries = 1000

func (r Root) lookup(name string, flags int) (*os.File, error) {
	how := unix.OpenHow{
		Flags: uint64(flags | unix.O_CLOEXEC), Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS,
	}
	for try := 0; ; try++ {
		fd, err := unix.Openat2(int(r.dir.Fd()), name, &how)
		if err == nil {
			return os.NewFile(uintptr(fd), name), nil
		}
		if retry := errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EINTR); !retry || try == maxRetries {
			return nil, pathError("open", name, err)
		}
	}
}

func pathError(op, name string, err error) error {
	if inner := errors.Unwrap(err); inner != nil {
		err = inner // without a path below /proc
	}
	if err == nil {
		return nil
	}
	return &fs.PathError{Op: op, Path: name, Err: err}
}

// IsMissing reports whether err says that a path, or a directory in it, does not exist.
func IsMissing(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR)
}

// procPath names an open file without another lookup of its path.
func procPath(f *os.File) string { return "/proc/self/fd/" + strconv.Itoa(int(f.Fd())) }

func (r Root) stat(name string, flags int) (fs.FileInfo, error) {
	f, err := r.lookup(name, unix.O_PATH|flags)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return f.Stat()
}

// Stat describes a file, following symbolic links.
func (r Root) Stat(name string) (fs.FileInfo, error) { return r.stat(name, 0) }

// Lstat describes a file or a symbolic link.
func (r Root) Lstat(name string) (fs.FileInfo, error) { return r.stat(name, unix.O_NOFOLLOW) }

// Exists reports whether name, after symbolic links, is a file of any type.
func (r Root) Exists(name string) bool {
	_, err := r.Stat(name)
	return err == nil
}

// Open opens a regular file for reading. Errors: [ErrNotRegular].
func (r Root) Open(name string) (*os.File, error) {
	handle, err := r.lookup(name, unix.O_PATH)
	if err != nil {
		return nil, err
	}
	defer handle.Close()
	info, err := handle.Stat()
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() {
		return nil, pathError("open", name, ErrNotRegular)
	}
	fd, err := unix.Open(procPath(handle), unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, pathError("open", name, err)
	}
	return os.NewFile(uintptr(fd), name), nil
}

// ReadFile returns the content of a regular file of at most limit bytes. Errors: [ErrNotRegular], [ErrTooLarge].
func (r Root) ReadFile(name string, limit int64) ([]byte, error) {
	f, err := r.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, limit+1))
	if int64(len(data)) > limit {
		return nil, &fs.PathError{Op: "read", Path: name, Err: fmt.Errorf("%w: over %d bytes", ErrTooLarge, limit)}
	}
	return data, err
}

// Names lists a directory of at most limit entries, in no particular order. Errors: [ErrTooLarge].
func (r Root) Names(dir string, limit int) ([]string, error) {
	f, err := r.OpenDir(dir)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	names, err := f.Readdirnames(limit + 1)
	if len(names) > limit {
		return nil, &fs.PathError{Op: "list", Path: dir, Err: fmt.Errorf("%w: over %d entries", ErrTooLarge, limit)}
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return names, err
}

// OpenDir opens a directory.
func (r Root) OpenDir(name string) (*os.File, error) {
	return r.lookup(name, unix.O_RDONLY|unix.O_DIRECTORY)
}

// MakeDir opens a directory. If it is missing, it is created with mode perm, and its missing parents with mode 0755.
func (r Root) MakeDir(name string, perm fs.FileMode) (*os.File, error) {
	name = path.Join("/", name)
	dir, err := r.OpenDir(name)
	if !errors.Is(err, fs.ErrNotExist) || name == "/" {
		return dir, err
	}
	parent, err := r.MakeDir(path.Dir(name), 0o755)
	if err != nil {
		return nil, err
	}
	defer parent.Close()
	if err := unix.Mkdirat(int(parent.Fd()), path.Base(name), uint32(perm)); err != nil {
		return nil, pathError("mkdir", name, err)
	}
	if dir, err = r.OpenDir(name); err != nil {
		return nil, err
	}
	owner := r.Owner()
	if err := errors.Join(dir.Chown(owner, owner), dir.Chmod(perm)); err != nil { // regardless of the umask
		dir.Close()
		return nil, err
	}
	return dir, nil
}

// WriteFile replaces a file or a symbolic link atomically and durably, and creates missing directories. A regular file
// keeps its owner and mode; a new one gets mode perm.
func (r Root) WriteFile(name string, data []byte, perm fs.FileMode) error {
	uid, gid := r.Owner(), r.Owner()
	if old, err := r.Lstat(name); err == nil && old.Mode().IsRegular() {
		st := old.Sys().(*syscall.Stat_t)
		uid, gid, perm = int(st.Uid), int(st.Gid), old.Mode().Perm()
	}
	return r.replace(name, func(temporary string) error {
		f, err := os.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return err
		}
		defer f.Close()
		if _, err := f.Write(data); err != nil {
			return err
		}
		if err := f.Chown(uid, gid); err != nil {
			return err
		}
		if err := f.Chmod(perm); err != nil {
			return err
		}
		return f.Sync()
	})
}

// Symlink makes name a symbolic link to target. It replaces a file, and does nothing if the link is already correct.
func (r Root) Symlink(target, name string) error {
	if old, err := r.Readlink(name); err == nil && old == target {
		return nil
	}
	return r.replace(name, func(temporary string) error {
		if err := os.Symlink(target, temporary); err != nil {
			return err
		}
		return os.Lchown(temporary, r.Owner(), r.Owner())
	})
}

// Readlink returns the target of a symbolic link.
func (r Root) Readlink(name string) (string, error) {
	link, err := r.lookup(name, unix.O_PATH|unix.O_NOFOLLOW)
	if err != nil {
		return "", err
	}
	defer link.Close()
	target := make([]byte, unix.PathMax)
	n, err := unix.Readlinkat(int(link.Fd()), "", target)
	return string(target[:max(n, 0)]), pathError("readlink", name, err)
}

// replace lets create make a file beside name, and renames it to name.
func (r Root) replace(name string, create func(temporary string) error) error {
	name = path.Join("/", name)
	dir, err := r.MakeDir(path.Dir(name), 0o755)
	if err != nil {
		return err
	}
	defer dir.Close()
	fd, temporary := int(dir.Fd()), ".sauh-"+rand.Text()
	if err = create(procPath(dir) + "/" + temporary); err == nil {
		err = unix.Renameat(fd, temporary, fd, path.Base(name))
	}
	if err != nil {
		_ = unix.Unlinkat(fd, temporary, 0)
	}
	return pathError("write", name, err)
}

// Rename gives a file or a symbolic link another name in the same directory, and replaces a file of that name.
func (r Root) Rename(name, to string) error {
	dir, err := r.OpenDir(path.Dir(name))
	if err != nil {
		return err
	}
	defer dir.Close()
	return pathError("rename", name, unix.Renameat(int(dir.Fd()), path.Base(name), int(dir.Fd()), path.Base(to)))
}

// Remove removes a file or a symbolic link, if it exists.
func (r Root) Remove(name string) error {
	return r.remove(name, unix.Unlink)
}

// RemoveAll removes a file, a symbolic link or a directory with its content, if it exists. It only empties a mount
// point, and then returns EBUSY: in a detached tree, the kernel would remove it together with its mount.
func (r Root) RemoveAll(name string) error { return r.remove(name, removeTree) }

func removeTree(name string) error {
	if err := unix.Unlink(name); !errors.Is(err, unix.EISDIR) {
		return err
	}
	dir, err := os.OpenFile(name, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer dir.Close()
	var st unix.Statx_t
	if err := unix.Statx(int(dir.Fd()), "", unix.AT_EMPTY_PATH, 0, &st); err != nil {
		return err
	}
	busy := st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
	for {
		const batch = 1024
		names, err := dir.Readdirnames(batch)
		if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return err
		}
		for _, entry := range names {
			if err := removeTree(procPath(dir) + "/" + entry); errors.Is(err, unix.EBUSY) {
				busy = true
			} else if err != nil {
				return err
			}
		}
	}
	if busy {
		return unix.EBUSY
	}
	return unix.Rmdir(name)
}

func (r Root) remove(name string, remove func(path string) error) error {
	name = path.Join("/", name)
	if name == "/" {
		return pathError("remove", name, unix.EBUSY)
	}
	dir, err := r.OpenDir(path.Dir(name))
	if err == nil {
		defer dir.Close()
		err = pathError("remove", name, remove(procPath(dir)+"/"+path.Base(name)))
	}
	if IsMissing(err) {
		return nil
	}
	return err
}
