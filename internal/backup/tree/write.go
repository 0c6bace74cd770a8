package tree

import (
	"archive/tar"
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/xattr"
	"sauh.dev/sauh/internal/storage"
)

// bufferSize is the unit of reading and writing. It also holds the largest attribute and list of attributes.
const bufferSize = 256 << 10

// Write writes the backup.ContainerConfig, backup.ContainerFirewall and backup.References of files, and then t, to w.
// t must not change meanwhile; file systems that are mounted in it are included. It respects storage.Bandwidth, and
// returns the number of bytes read from files.
func Write(ctx context.Context, w io.Writer, t backup.Tree, files map[string][]byte) (read int64, err error) {
	w = storage.RateLimited(ctx, w, storage.Bandwidth(ctx))
	a := &archiver{
		ctx: ctx, out: bufio.NewWriterSize(w, bufferSize), buffer: make([]byte, bufferSize), links: map[inode]string{},
	}
	for _, pattern := range t.Exclude {
		e, err := parseExclusion(pattern)
		if err != nil {
			return 0, err
		}
		a.exclusions = append(a.exclusions, e)
	}
	for _, name := range []string{backup.ContainerConfig, backup.ContainerFirewall} {
		h := header{
			kind: tar.TypeReg, name: "." + configDir + "/" + name, mode: 0o644, size: int64(len(files[name])),
			modified: unix.Timespec{Sec: time.Now().Unix()},
		}
		if name == backup.ContainerConfig && len(files[backup.References]) > 0 {
			h.records = map[string]string{commentRecord: referencesMark + string(files[backup.References])}
		}
		if err := a.write(h.encode(), files[name], padding(h.size)); err != nil {
			return 0, err
		}
	}
	if err := a.add(directory{fd: int(t.Root.Fd())}, ".", "/"); err != nil {
		return a.read, err
	}
	if err := a.write(make([]byte, 2*blockSize)); err != nil {
		return a.read, err
	}
	storage.Progress(ctx, a.written, a.written)
	return a.read, a.out.Flush()
}

type inode struct{ device, number uint64 }

// directory is an open directory. isTop is set for the root of a file system.
type directory struct {
	fd     int
	device uint64
	isTop  bool
}

// archiver walks a tree. Every call takes a directory's descriptor and one path element, and follows no symbolic link.
// Only regular files and directories are opened.
type archiver struct {
	ctx        context.Context
	out        *bufio.Writer
	buffer     []byte
	exclusions []exclusion
	// links has the first name of each file with several hard links.
	links map[inode]string
	// used is the space in use on the file systems so far, as an estimate of the stream's size.
	read, written, used int64
}

func (a *archiver) write(parts ...[]byte) error {
	for _, p := range parts {
		if _, err := a.out.Write(p); err != nil {
			return err
		}
		a.written += int64(len(p))
	}
	storage.Progress(a.ctx, a.written, max(a.used, a.written+1))
	return context.Cause(a.ctx)
}

// readError returns the error for an unreadable file. It is never ignored, because it may be the only sign that the
// volume's snapshot is gone. It does not wrap err, which callers would take for an error of the target.
func readError(name string, err error) error {
	return model.Errorf(model.ErrUnavailable, "cannot read %.300q in the container: %v", name, err)
}

// add writes the file base of parent, whose absolute path is name.
func (a *archiver) add(parent directory, base, name string) error {
	var st unix.Stat_t
	if err := unix.Fstatat(parent.fd, base, &st, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return readError(name, err)
	}
	kind := st.Mode & unix.S_IFMT
	if kind == unix.S_IFSOCK || isConfig(name) || name != "/" &&
		slices.ContainsFunc(a.exclusions, func(e exclusion) bool { return e.matches(name, kind == unix.S_IFDIR) }) {
		return nil
	}
	if len("."+name+"/") >= unix.PathMax {
		return model.Errorf(model.ErrInvalid, "the path %.200q… is too long to be restored; remove it, or exclude it "+
			"with --exclude-path", name)
	}
	h := header{name: "." + name, mode: st.Mode, uid: st.Uid, gid: st.Gid, modified: st.Mtim}
	if id := (inode{st.Dev, st.Ino}); kind != unix.S_IFDIR && st.Nlink > 1 {
		if h.link = a.links[id]; h.link != "" {
			h.kind = tar.TypeLink
			return a.write(h.encode())
		}
		a.links[id] = h.name
	}
	var err error
	if h.records, err = a.attributes(parent.fd, base); err != nil {
		return readError(name, err)
	}
	switch kind {
	case unix.S_IFDIR:
		return a.addDirectory(parent, base, name, h, st.Dev)
	case unix.S_IFREG:
		h.kind, h.size = tar.TypeReg, st.Size
		return a.addFile(parent, base, name, h)
	case unix.S_IFLNK:
		n, err := unix.Readlinkat(parent.fd, base, a.buffer)
		if err != nil {
			return readError(name, err)
		}
		h.kind, h.link = tar.TypeSymlink, string(a.buffer[:n])
	case unix.S_IFCHR:
		h.kind, h.device = tar.TypeChar, st.Rdev
	case unix.S_IFBLK:
		h.kind, h.device = tar.TypeBlock, st.Rdev
	default:
		h.kind = tar.TypeFifo
	}
	return a.write(h.encode())
}

// attributes returns the PAX records of a file's extended attributes.
func (a *archiver) attributes(dir int, base string) (map[string]string, error) {
	const maxSize = 64 << 10 // XATTR_SIZE_MAX and XATTR_LIST_MAX
	file, records := "/proc/self/fd/"+strconv.Itoa(dir)+"/"+base, map[string]string{}
	n, err := unix.Llistxattr(file, nil) // the kernel allocates as much as it is offered, and most files have none
	if err == nil && n > 0 {
		n, err = unix.Llistxattr(file, a.buffer[:maxSize])
	}
	if errors.Is(err, unix.EOPNOTSUPP) {
		return records, nil
	} else if err != nil {
		return nil, err
	}
	for name := range strings.SplitSeq(string(a.buffer[:n]), "\x00") {
		if !xattr.Kept(name) {
			continue
		}
		n, err := unix.Lgetxattr(file, name, a.buffer[:maxSize])
		if err != nil {
			return nil, fmt.Errorf("attribute %q: %w", name, err)
		}
		key, value := xattr.Record(name, a.buffer[:n])
		records[key] = value
	}
	return records, nil
}

func open(dir int, base string, flags int) (*os.File, error) {
	fd, err := unix.Openat(dir, base, flags|unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), "file"), nil
}

func (a *archiver) addDirectory(parent directory, base, name string, h header, device uint64) error {
	f, err := open(parent.fd, base, unix.O_DIRECTORY)
	if err != nil {
		return readError(name, err)
	}
	defer f.Close()
	names, err := f.Readdirnames(0)
	if err != nil {
		return readError(name, err)
	}
	if parent.isTop && base == "lost+found" && len(names) == 0 { // the new file system has its own
		return nil
	}
	dir := directory{fd: int(f.Fd()), device: device, isTop: device != parent.device}
	if fs := new(unix.Statfs_t); dir.isTop && unix.Fstatfs(dir.fd, fs) == nil {
		a.used += int64(fs.Blocks-fs.Bfree) * fs.Bsize
	}
	h.kind, h.name = tar.TypeDir, strings.TrimSuffix(h.name, "/")+"/"
	if err := a.write(h.encode()); err != nil {
		return err
	}
	slices.Sort(names)
	for _, child := range names {
		if err := a.add(dir, child, path.Join(name, child)); err != nil {
			return err
		}
	}
	return nil
}

func (a *archiver) addFile(parent directory, base, name string, h header) error {
	f, err := open(parent.fd, base, 0)
	if err != nil {
		return readError(name, err)
	}
	defer f.Close()
	extents, err := dataExtents(int(f.Fd()), h.size)
	if err != nil {
		return readError(name, err)
	}
	var sparseMap []byte
	if h.size > 0 && !slices.Equal(extents, []backup.Extent{{Length: h.size}}) {
		sparseMap = h.makeSparse(extents)
	}
	if err := a.write(h.encode(), sparseMap); err != nil {
		return err
	}
	for _, e := range extents {
		for at, end := e.Offset, e.Offset+e.Length; at < end; {
			n, err := f.ReadAt(a.buffer[:min(end-at, bufferSize)], at)
			if err != nil {
				return readError(name, err)
			}
			at, a.read = at+int64(n), a.read+int64(n)
			if err := a.write(a.buffer[:n]); err != nil {
				return err
			}
		}
	}
	return a.write(padding(h.size))
}
