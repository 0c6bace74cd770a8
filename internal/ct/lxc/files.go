package lxc

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// File is a file to write in a container.
type File struct {
	Path string
	// Mode 0 keeps the permissions of an existing file, and is 0644 for a new one.
	Mode fs.FileMode
	// User and Group are names or numbers in the container; "" is root.
	User, Group string
}

// Pull opens a regular file of the container, with the permissions of its root. Symbolic links resolve within the
// container. The caller closes the file; reads fail once the container has stopped.
func (p *Process) Pull(name string) (io.ReadCloser, error) {
	var f *os.File
	err := p.asRoot(name, func(a rootAccess) (err error) {
		f, err = a.open(name, unix.O_RDONLY)
		return err
	})
	if err != nil {
		return nil, err
	}
	return p.track(f)
}

// Push writes a regular file of the container, with the permissions of its root, and syncs it. An existing file is
// overwritten in place once all content has arrived; a new one is removed again if Push fails.
func (p *Process) Push(ctx context.Context, file File, content io.Reader) error {
	uid, err := p.hostID(false, file.User)
	if err != nil {
		return err
	}
	gid, err := p.hostID(true, file.Group)
	if err != nil {
		return err
	}
	created := false
	var f, spool *os.File
	err = p.asRoot(file.Path, func(a rootAccess) (err error) {
		if f, err = a.open(file.Path, unix.O_WRONLY); errors.Is(err, unix.ENOENT) {
			f, err = a.create(file.Path)
			created = err == nil
		} else if err == nil {
			spool, _ = a.temporary(path.Dir(file.Path)) // without one, the content goes straight into the file
		}
		return err
	})
	if err != nil {
		return err
	}
	defer f.Close()
	defer spool.Close()
	for _, open := range []*os.File{f, spool} {
		tracked, err := p.track(open)
		if err != nil {
			return err
		}
		defer tracked.Close()
		defer context.AfterFunc(ctx, func() { tracked.Close() })()
	}
	if spool != nil {
		size, err := p.copyInto(ctx, spool, content)
		if err != nil {
			return fmt.Errorf("write %s: %w", file.Path, err)
		}
		content = io.NewSectionReader(spool, 0, size)
	}
	if created && file.Mode == 0 {
		file.Mode = 0o644
	}
	if err = p.fill(ctx, f, content, uid, gid, file.Mode); err != nil && created {
		// the first error is the one to report
		_ = p.asRoot(file.Path, func(a rootAccess) error { return a.remove(file.Path) })
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", file.Path, err)
	}
	return nil
}

func (p *Process) fill(ctx context.Context, f *os.File, content io.Reader, uid, gid int, mode fs.FileMode) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if mode == 0 {
		mode = info.Mode()
	}
	// Like the container's root, do not change the owner or mode of a file that belongs to the node. A write would
	// clear its setuid bit.
	containerOwns := p.state.Spec.IDMap.owns(f)
	if containerOwns {
		if err := errors.Join(f.Chown(uid, gid), f.Chmod(mode.Perm())); err != nil {
			return err
		}
	} else if info.Mode()&(fs.ModeSetuid|fs.ModeSetgid) != 0 {
		return fs.ErrPermission
	}
	size, err := p.copyInto(ctx, f, content)
	if err := cmp.Or(err, f.Truncate(size)); err != nil {
		return err
	}
	if containerOwns {
		const specialBits = unix.S_ISUID | unix.S_ISGID | unix.S_ISVTX // as in an octal mode
		for bit, flag := range map[fs.FileMode]fs.FileMode{
			unix.S_ISUID: fs.ModeSetuid, unix.S_ISGID: fs.ModeSetgid,
			unix.S_ISVTX: fs.ModeSticky,
		} {
			if mode&bit != 0 {
				mode |= flag
			}
		}
		if err := f.Chmod(mode &^ specialBits); err != nil {
			return err
		}
	}
	return f.Sync()
}

// trackedFile is closed when the container stops, because it would keep its volume mounted.
type trackedFile struct {
	io.Reader
	close func() error
}

func (t trackedFile) Close() error { return t.close() }

func (p *Process) track(f *os.File) (io.ReadCloser, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.files == nil {
		go f.Close() // it may unmount the volume
		return nil, notRunning(p.spec.VMID)
	}
	p.files[f] = true
	return trackedFile{f, func() error {
		p.mu.Lock()
		delete(p.files, f)
		p.mu.Unlock()
		return f.Close()
	}}, nil
}

// lookUp returns the fields of an entry of the container's /etc/passwd or /etc/group, or nil.
func (p *Process) lookUp(database, name string) ([]string, error) {
	f, err := p.Pull(database)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	const maxSize = 16 << 20
	lines := bufio.NewScanner(io.LimitReader(f, maxSize))
	for lines.Scan() {
		if fields := strings.Split(lines.Text(), ":"); len(fields) > 2 && fields[0] == name {
			return fields, nil
		}
	}
	return nil, lines.Err()
}

// hostID returns the node's ID for a user or group of the container.
func (p *Process) hostID(group bool, name string) (int, error) {
	field, database := "user", "/etc/passwd"
	if group {
		field, database = "group", "/etc/group"
	}
	number := name
	if name == "" {
		number = "0"
	} else if _, err := strconv.ParseUint(name, 10, 31); err != nil {
		entry, err := p.lookUp(database, name)
		if err != nil {
			return 0, err
		}
		if entry == nil {
			return 0, model.Invalidf(field, "the container's %s has no %s %q; use an existing name or a number",
				database,
				field, name)
		}
		number = entry[2]
	}
	id, err := strconv.ParseUint(number, 10, 31)
	host, ok := p.state.Spec.IDMap.toHost(group, int(id))
	if err != nil || !ok {
		return 0, model.Invalidf(field, "ID %q is not in the container's ID map", number)
	}
	return host, nil
}

// owns reports whether the owner and the group of a file belong to the container.
func (m IDMap) owns(f *os.File) bool {
	var st unix.Stat_t
	return unix.Fstat(int(f.Fd()), &st) == nil && m.covers(false, int(st.Uid)) && m.covers(true, int(st.Gid))
}

// rootAccess opens files like the container's root. A Go program cannot enter a user namespace, so a thread takes that
// user's IDs, and overrides permissions only for files whose owners belong to the container, as the kernel would.
type rootAccess struct {
	root  *os.File
	idmap IDMap
}

var errSpecialFile = errors.New("not a regular file")

// asRoot runs f on a thread with the IDs of the container's root, and explains its error about the file name.
func (p *Process) asRoot(name string, f func(rootAccess) error) error {
	if !path.IsAbs(name) || strings.ContainsRune(name, 0) {
		return model.Invalidf("path", "%q is not an absolute path", name)
	}
	if p.Frozen() {
		return p.checkNotPaused()
	}
	root, err := p.openOfInit("root", unix.O_PATH)
	if err != nil {
		return err
	}
	defer root.Close()
	a := rootAccess{root, p.state.Spec.IDMap}
	err = sys.OnThread(func() error {
		if err := a.idmap.becomeRoot(); err != nil {
			return err
		}
		return f(a)
	})
	switch {
	case err == nil:
		return nil
	case errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR):
		return model.Errorf(model.ErrNotFound, "%s: no such file or directory in container %s", name, p.state.Spec.VMID)
	}
	return model.Invalidf("path", "cannot open %s in container %s: %v", name, p.state.Spec.VMID, err)
}

// becomeRoot gives the calling thread the file system IDs of the container's root.
func (m IDMap) becomeRoot() error {
	uid, gid := m.root()
	for _, call := range [][2]uintptr{
		{unix.SYS_SETGROUPS}, {unix.SYS_SETFSGID, uintptr(gid)}, {unix.SYS_SETFSUID, uintptr(uid)},
	} {
		if _, _, errno := unix.RawSyscall(call[0], call[1], 0, 0); errno != 0 {
			return errno
		}
	}
	return nil
}

// setDACOverride leaves the thread without effective capabilities, or with only CAP_DAC_OVERRIDE.
func setDACOverride(on bool) error {
	header, data := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, [2]unix.CapUserData{}
	if err := unix.Capget(&header, &data[0]); err != nil {
		return err
	}
	data[0].Effective, data[1].Effective = 0, 0
	if on {
		data[0].Effective = 1 << unix.CAP_DAC_OVERRIDE
	}
	return unix.Capset(&header, &data[0])
}

// resolve returns a handle of name, and leaves the thread with the capabilities that apply to that file.
func (a rootAccess) resolve(name string) (*os.File, error) {
	lookUp := func(privileged bool) (*os.File, error) {
		if err := setDACOverride(privileged); err != nil {
			return nil, err
		}
		how := unix.OpenHow{
			Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS,
		}
		const attempts = 100 // the kernel gives up if anything is renamed or mounted meanwhile
		fd, err := -1, error(unix.EAGAIN)
		for try := 0; try < attempts && errors.Is(err, unix.EAGAIN); try++ {
			fd, err = unix.Openat2(int(a.root.Fd()), name, &how)
		}
		if err != nil {
			return nil, err
		}
		return os.NewFile(uintptr(fd), name), nil
	}
	handle, err := lookUp(false)
	denied := errors.Is(err, unix.EACCES)
	if denied {
		handle, err = lookUp(true)
	}
	if err != nil {
		return nil, err
	}
	containerOwns := a.idmap.owns(handle)
	if err = checkNotPseudoFS(handle); err == nil {
		err = setDACOverride(containerOwns)
	}
	if err == nil && denied && !containerOwns {
		err = unix.EACCES
	}
	if err != nil {
		handle.Close()
		return nil, err
	}
	return handle, nil
}

// checkNotPseudoFS refuses pseudo file systems such as proc and sysfs, which would act on the node's namespaces.
func checkNotPseudoFS(f *os.File) error {
	var fs unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &fs); err != nil {
		return err
	}
	// They have no blocks. A tmpfs without a size limit has none either.
	if fs.Blocks == 0 && fs.Type != unix.TMPFS_MAGIC && fs.Type != unix.RAMFS_MAGIC {
		return errSpecialFile
	}
	return nil
}

func (a rootAccess) open(name string, flags int) (*os.File, error) {
	handle, err := a.resolve(name)
	if err != nil {
		return nil, err
	}
	defer handle.Close()
	if info, err := handle.Stat(); err != nil || !info.Mode().IsRegular() {
		return nil, errSpecialFile
	}
	fd, err := unix.Open("/proc/self/fd/"+strconv.Itoa(int(handle.Fd())), flags|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}

func (a rootAccess) create(name string) (*os.File, error) {
	dir, base := path.Split(name)
	parent, err := a.resolve(dir)
	if err != nil {
		return nil, err
	}
	defer parent.Close()
	fd, err := unix.Openat(int(parent.Fd()), base, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_CLOEXEC, 0o600)
	if errors.Is(err, unix.EEXIST) { // a dangling symbolic link
		err = unix.ENOENT
	}
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}

// temporary creates a file without a name.
func (a rootAccess) temporary(dir string) (*os.File, error) {
	parent, err := a.resolve(dir)
	if err != nil {
		return nil, err
	}
	defer parent.Close()
	fd, err := unix.Openat(int(parent.Fd()), ".", unix.O_RDWR|unix.O_TMPFILE|unix.O_EXCL|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), dir), nil
}

func (a rootAccess) remove(name string) error {
	dir, base := path.Split(name)
	parent, err := a.resolve(dir)
	if err != nil {
		return err
	}
	defer parent.Close()
	return unix.Unlinkat(int(parent.Fd()), base, 0)
}
