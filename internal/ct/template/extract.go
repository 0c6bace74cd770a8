package template

import (
	"archive/tar"
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/inroot"
	"sauh.dev/sauh/internal/ct/untar"
	"sauh.dev/sauh/internal/ct/xattr"
)

const (
	// blockSize is that of ext4. A block of zeroes becomes a hole.
	blockSize = 4096
	// maxDirTimes bounds the memory for directory times. Further directories keep the time of their extraction.
	maxDirTimes = 50_000
	// maxWarnings bounds the log of one archive.
	maxWarnings = 100
)

// extractor unpacks one tar stream.
type extractor struct {
	Options
	root inroot.Root
	// layer is nil unless the stream is a layer of an OCI image.
	layer *layer

	buffer []byte
	// dirTimes are set last, because creating a file changes the time of its directory.
	dirTimes         map[string]time.Time
	devices, skipped int
	// hasDefaultACL is set once a directory has a default ACL, which the kernel passes on to new files.
	hasDefaultACL bool
}

func absolute(name string) string { return path.Join("/", name) }

func (x *extractor) extract(ctx context.Context, r io.Reader) error {
	x.buffer, x.dirTimes = make([]byte, bufferSize), map[string]time.Time{}
	in := &stream{ctx: ctx, r: bufio.NewReaderSize(r, bufferSize)}
	entries := untar.NewReader(in)
	for {
		h, err := entries.Next()
		if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return damaged(err)
		}
		if err := x.entry(h, entries); err != nil && !x.ignores(h, err) {
			return fmt.Errorf("entry %.200q: %w", h.Name, err)
		}
	}
	// Some tools write layers without an end marker. Their digest proves that they are complete.
	if in.ended && x.layer == nil {
		return damaged(errors.New("no end-of-archive marker"))
	}
	if _, err := io.Copy(io.Discard, in); err != nil { // the checksum of a compressed stream is at its end
		return damaged(err)
	}
	x.finish()
	return nil
}

func (x *extractor) ignores(h *tar.Header, err error) bool {
	if !x.IgnoreErrors || isFull(err) || errors.Is(err, unix.EIO) || errors.Is(err, unix.EROFS) ||
		errors.As(err, new(DamagedError)) {
		return false
	}
	if x.skipped++; x.skipped <= maxWarnings {
		x.Log("ignoring an error in entry %.200q: %.300q", h.Name, err)
	}
	return true
}

func (x *extractor) finish() {
	for name, modified := range x.dirTimes {
		if dir, err := x.root.OpenDir(name); err == nil { // a later entry may have replaced it
			_ = setTime(int(dir.Fd()), ".", modified)
			dir.Close()
		}
	}
	if x.devices > 0 {
		x.Log("device nodes skipped: %d", x.devices)
	}
	if x.skipped > 0 {
		x.Log("entries with ignored errors: %d", x.skipped)
	}
}

// checkedName returns the absolute path of an entry or of a hard link's target.
func checkedName(name string) (string, error) {
	if len(name) >= unix.PathMax {
		return "", model.Errorf(model.ErrInvalid, "the path is too long")
	}
	if slices.Contains(strings.Split(name, "/"), "..") {
		return "", model.Errorf(model.ErrInvalid, `a path with ".." is not allowed in an archive`)
	}
	return absolute(name), nil
}

func (x *extractor) entry(h *tar.Header, content *untar.Reader) error {
	if h.Typeflag == tar.TypeXGlobalHeader {
		return nil
	}
	name, err := checkedName(h.Name)
	if err != nil {
		return err
	}
	if x.Skip != nil && x.Skip(name) {
		return nil
	}
	if x.layer != nil {
		if isWhiteout, err := x.layer.apply(name); isWhiteout {
			return err
		}
	}
	switch {
	case !x.Devices && (h.Typeflag == tar.TypeChar || h.Typeflag == tar.TypeBlock):
		x.devices++
		return nil
	case min(h.Uid, h.Gid) < 0 || max(h.Uid, h.Gid) >= math.MaxUint32:
		return model.Errorf(model.ErrInvalid, "invalid owner %d:%d", h.Uid, h.Gid)
	case h.Typeflag == tar.TypeDir:
		return x.directory(name, h)
	case name == "/":
		return model.Errorf(model.ErrInvalid, "the root must be a directory")
	}
	parent, err := x.root.MakeDir(path.Dir(name), 0o755)
	if err != nil {
		return err
	}
	defer parent.Close()
	// From here on, every call takes the parent's descriptor and one path element, and follows no symbolic link.
	dir, base := int(parent.Fd()), path.Base(name)
	switch h.Typeflag {
	case tar.TypeLink:
		if err = x.hardLink(dir, name, h.Linkname); !errors.Is(err, unix.EXDEV) {
			return err
		}
		err = x.copyFile(dir, name, h)
	case tar.TypeReg, tar.TypeCont:
		err = x.file(dir, name, h, content)
	case tar.TypeSymlink:
		err = x.symlink(dir, name, h.Linkname, h)
	case tar.TypeFifo, tar.TypeChar, tar.TypeBlock:
		err = x.special(dir, name, h)
	default:
		err = model.Errorf(model.ErrInvalid, "unsupported entry type %q", h.Typeflag)
	}
	if err != nil && !errors.Is(err, errAttributeTooLarge) {
		return err
	}
	return cmp.Or(setTime(dir, base, h.ModTime), err)
}

// replacing calls create. If a file of that name exists, it removes the file and calls create again.
func (x *extractor) replacing(name string, create func() error) error {
	if err := create(); !errors.Is(err, unix.EEXIST) {
		return err
	}
	if err := x.root.RemoveAll(name); errors.Is(err, unix.EBUSY) {
		return model.Errorf(model.ErrInvalid, "it is a file or a symbolic link, but a mount point needs a directory "+
			"here; use the real path of a directory as the mount point")
	} else if err != nil {
		return err
	}
	return create()
}

func (x *extractor) directory(name string, h *tar.Header) error {
	if old, err := x.root.Lstat(name); err == nil && !old.IsDir() {
		if err := x.root.Remove(name); err != nil {
			return err
		}
	}
	dir, err := x.root.MakeDir(name, 0o700)
	if err != nil {
		return err
	}
	defer dir.Close()
	if len(x.dirTimes) < maxDirTimes {
		x.dirTimes[name] = h.ModTime
	}
	return x.setAttributes(int(dir.Fd()), h)
}

func (x *extractor) hardLink(dir int, name, target string) error {
	target, err := checkedName(target)
	if err != nil || target == name {
		return err
	}
	if target == "/" {
		return model.Errorf(model.ErrInvalid, "a hard link cannot refer to the root directory")
	}
	from, err := x.root.OpenDir(path.Dir(target))
	if err == nil {
		defer from.Close()
		err = x.replacing(name, func() error {
			return unix.Linkat(int(from.Fd()), path.Base(target), dir, path.Base(name), 0)
		})
	}
	if err != nil {
		return fmt.Errorf("link to %.200q: %w", target, err)
	}
	return nil
}

// copyFile creates a copy in place of a hard link whose target is on another volume.
func (x *extractor) copyFile(dir int, name string, h *tar.Header) error {
	if target, err := x.root.Readlink(absolute(h.Linkname)); err == nil {
		return x.symlink(dir, name, target, h)
	}
	from, err := x.root.Open(absolute(h.Linkname))
	if err != nil {
		return err
	}
	defer from.Close()
	to, err := x.create(dir, name)
	if err != nil {
		return err
	}
	defer to.Close()
	if _, err := io.Copy(to, from); err != nil {
		return err
	}
	return x.setAttributes(int(to.Fd()), h)
}

func (x *extractor) symlink(dir int, name, target string, h *tar.Header) error {
	if err := x.replacing(name, func() error { return unix.Symlinkat(target, dir, path.Base(name)) }); err != nil {
		return err
	}
	return unix.Fchownat(dir, path.Base(name), h.Uid, h.Gid, unix.AT_SYMLINK_NOFOLLOW)
}

// special creates a FIFO or a device node.
func (x *extractor) special(dir int, name string, h *tar.Header) error {
	kind := map[byte]uint32{tar.TypeFifo: unix.S_IFIFO, tar.TypeChar: unix.S_IFCHR, tar.TypeBlock: unix.S_IFBLK}
	device := int(unix.Mkdev(uint32(h.Devmajor), uint32(h.Devminor)))
	err := x.replacing(name, func() error { return unix.Mknodat(dir, path.Base(name), kind[h.Typeflag], device) })
	if err != nil {
		return err
	}
	fd, err := unix.Openat(dir, path.Base(name), unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	return errors.Join(x.setAttributes(fd, h), unix.Close(fd))
}

func (x *extractor) create(dir int, name string) (*os.File, error) {
	var fd int
	err := x.replacing(name, func() (err error) {
		fd, err = unix.Openat(dir, path.Base(name), unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_CLOEXEC, 0o600)
		return err
	})
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), "file"), nil
}

func (x *extractor) file(dir int, name string, h *tar.Header, content *untar.Reader) error {
	f, err := x.create(dir, name)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := f.Truncate(h.Size); err != nil {
		return err
	}
	for at := content.SkipHole(); at < h.Size; at = content.SkipHole() {
		n, err := content.Read(x.buffer)
		if err != nil {
			return damaged(err)
		}
		if err := writeSparse(f, x.buffer[:n], at); err != nil {
			return err
		}
	}
	return x.setAttributes(int(f.Fd()), h)
}

// writeSparse writes the blocks of data that are not all zeroes.
func writeSparse(f *os.File, data []byte, at int64) error {
	var zeroes [blockSize]byte
	start := 0
	for i := 0; i < len(data); i += blockSize {
		end := min(i+blockSize, len(data))
		if bytes.Equal(data[i:end], zeroes[:end-i]) {
			if _, err := f.WriteAt(data[start:i], at+int64(start)); err != nil {
				return err
			}
			start = end
		}
	}
	_, err := f.WriteAt(data[start:], at+int64(start))
	return err
}

// setAttributes sets the owner first, because that clears setuid bits and capabilities. fd may be an O_PATH descriptor
// of anything but a symbolic link.
func (x *extractor) setAttributes(fd int, h *tar.Header) error {
	file := "/proc/self/fd/" + strconv.Itoa(fd)
	if err := unix.Fchownat(fd, "", h.Uid, h.Gid, unix.AT_EMPTY_PATH); err != nil {
		return fmt.Errorf("set the owner: %w", err)
	}
	if x.hasDefaultACL {
		for _, name := range []string{xattr.AccessACL, xattr.DefaultACL} {
			if err := unix.Removexattr(file, name); err != nil && !errors.Is(err, unix.ENODATA) {
				return fmt.Errorf("remove the inherited ACL: %w", err)
			}
		}
	}
	if err := unix.Chmod(file, uint32(h.Mode&0o7777)); err != nil {
		return fmt.Errorf("set the mode: %w", err)
	}
	attributes, err := xattr.FromRecords(h.PAXRecords)
	if err != nil {
		return err
	}
	var lost []string
	for _, name := range slices.Sorted(maps.Keys(attributes)) { // capabilities and ACLs get their space first
		switch err := unix.Setxattr(file, name, attributes[name], 0); {
		case err == nil:
			x.hasDefaultACL = x.hasDefaultACL || name == xattr.DefaultACL
		case errors.Is(err, unix.E2BIG), errors.Is(err, unix.ENOSPC) && hasFreeSpace(fd):
			lost = append(lost, name)
		default:
			return fmt.Errorf("set the attribute %.100q: %w", name, err)
		}
	}
	if lost != nil {
		return fmt.Errorf("%w: %d of them, starting with %.100q", errAttributeTooLarge, len(lost), lost[0])
	}
	return nil
}

// errAttributeTooLarge means that a file is complete except for some of its extended attributes.
var errAttributeTooLarge = errors.New("the file system cannot store all extended attributes of this file")

// hasFreeSpace reports whether the file system of fd could store one more attribute. ext4 also returns ENOSPC when the
// attributes of one file exceed its limit, and then a larger volume does not help.
func hasFreeSpace(fd int) bool {
	const enough = 256 << 10 // several times the largest attribute
	var fs unix.Statfs_t
	return unix.Fstatfs(fd, &fs) == nil && int64(fs.Bavail)*fs.Bsize >= enough && fs.Ffree > 0
}

func setTime(dir int, name string, modified time.Time) error {
	t := unix.Timespec{Sec: modified.Unix(), Nsec: int64(modified.Nanosecond())}
	return unix.UtimesNanoAt(dir, name, []unix.Timespec{t, t}, unix.AT_SYMLINK_NOFOLLOW)
}
