package dir

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/reflink"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

// Resize implements storage.Resizer. QEMU itself enlarges an image that it has open.
func (d *Driver) Resize(ctx context.Context, volid string, size int64, open bool) error {
	path, v, size, err := d.layout.PrepareResize(volid, size)
	if err != nil {
		return err
	}
	return d.callNoResult(ctx, "Resize", func() error {
		if err := d.statVolume(path, &v); err != nil {
			return d.volumeError(volid, err)
		}
		if err := CheckGrowth(volid, v.Size, size); err != nil {
			return err
		}
		if err := d.checkSpace(
			d.requiredSpace(size-v.Size, min(size-v.Size, storage.MinFreeSpace(size))),
		); err != nil || open ||
			size == v.Size {
			return err
		}
		if err := d.checkChain(volid, path, v.Format); err != nil {
			return err
		}
		return d.resizeImage(ctx, path, v.Format, size)
	})
}

// MakeBase implements storage.Cloner.
func (d *Driver) MakeBase(ctx context.Context, volid string) (storage.Volume, error) {
	path, to, v, err := d.layout.PrepareMakeBase(volid)
	if err != nil {
		return v, err
	}
	return d.call(ctx, "MakeBase", func() (storage.Volume, error) {
		if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) && exists(to) {
			return v, d.volumeError(v.ID, d.statVolume(to, &v)) // already converted
		}
		snaps, err := d.snapshotsOf(ctx, volid, path, v.Format)
		if err := cmp.Or(err, CheckNoSnapshots(volid, snaps)); err != nil {
			return v, err
		}
		f, err := d.lock(volid, path)
		if err != nil {
			return v, err
		}
		defer f.Close()
		// Unlike a rename, a link fails if the name is taken. An earlier attempt may have created the link.
		if err := os.Link(path, to); path != to && err != nil && !sameFile(path, to) {
			return v, d.volumeError(volid, err)
		}
		if err := f.Chmod(0o444); err != nil {
			return v, d.volumeError(volid, err)
		}
		if path != to {
			if err := errors.Join(os.Remove(path), syncFile(filepath.Dir(to))); err != nil {
				return v, d.volumeError(volid, err)
			}
		}
		return v, d.volumeError(v.ID, d.statVolume(to, &v))
	})
}

func sameFile(a, b string) bool {
	x, err1 := os.Lstat(a)
	y, err2 := os.Lstat(b)
	return err1 == nil && err2 == nil && os.SameFile(x, y)
}

// Clone implements storage.Cloner: a qcow2 image whose header names the base. If [Driver.ClonesByReflink], a
// container's clone of a raw base is instead a raw image that does not depend on the base, so that the kernel can mount
// it.
func (d *Driver) Clone(ctx context.Context, volid string, a storage.Allocation) (storage.Volume, error) {
	preferRaw := a.Format == "" && d.cfg.ContentOf.For(a) == storage.RootDir
	base, v, a, err := d.layout.PrepareClone(volid, a)
	if err != nil {
		return v, err
	}
	return d.call(ctx, "Clone", func() (storage.Volume, error) {
		release, err := d.holdBase(ctx, volid, base)
		if err != nil {
			return v, err
		}
		defer release()
		if err := d.statVolume(base, &v); err != nil {
			return v, d.volumeError(volid, err)
		}
		if err := d.checkChain(volid, base, v.Format); err != nil {
			return v, err
		}
		if err := CheckCopySize(volid, v.Size, a.Size); err != nil {
			return v, err
		}
		if preferRaw && v.Format == storage.Raw && d.clonesByReflink() {
			a.Format, a.Size = storage.Raw, storage.RoundUp(max(a.Size, v.Size), sizeUnit)
			return d.copyOf(ctx, a, storage.Source{File: base, Format: storage.Raw, Size: v.Size, Used: v.Used})
		}
		return d.createVolume(ctx, a, func(part string) error {
			backing := filepath.Join("..", filepath.Base(filepath.Dir(base)), filepath.Base(base))
			size := max(a.Size, v.Size)
			return d.qemuImg(ctx, ImgArgs("create", a.Format, part, size, "-F", string(v.Format), "-b", backing)...)
		})
	})
}

// ClonesByReflink reports whether the clones of containers' raw bases are reflinks: on a local storage on XFS, unless
// its options ask for qcow2 or preallocation.
func (d *Driver) ClonesByReflink(ctx context.Context) bool {
	// errors are false
	ok, _ := d.call(ctx, "ClonesByReflink", func() (bool, error) { return d.clonesByReflink(), nil })
	return ok
}

func (d *Driver) clonesByReflink() bool {
	return !d.cfg.Shared && d.cfg.Format != storage.QCOW2 && d.copiesByReflink()
}

func (d *Driver) copiesByReflink() bool {
	return d.preallocation(storage.Raw) == "off" && reflink.Supported(d.imageFileSystem())
}

// holdBase prevents the deletion of a base while it is cloned.
func (d *Driver) holdBase(ctx context.Context, volid, path string) (release func(), err error) {
	f, err := os.OpenFile(path, os.O_RDWR|syscall.O_NOFOLLOW, 0)
	if err != nil {
		return nil, d.volumeError(volid, err)
	}
	for {
		err := sys.TryLockRange(f, storage.BaseLock, 1)
		if err == nil {
			return func() { f.Close() }, nil
		}
		if !wait.Sleep(ctx, 10*time.Millisecond) {
			f.Close()
			return nil, model.Errorf(storage.ErrInUse, "volume %s is being cloned or deleted: %v", volid, err)
		}
	}
}

// checkNoClones returns ErrInUse for a base that has clones. The caller holds the base's locks.
func (d *Driver) checkNoClones(ctx context.Context, volid, path string) error {
	if !storage.IsBase(volid) {
		return nil
	}
	guests, err := readDirIfExists(d.layout.images())
	if err != nil {
		return d.unavailable(err)
	}
	// The prefix is "..", or "nfs://server/export/images" in a clone created by a node that does not mount the storage.
	backing := "/" + filepath.Base(filepath.Dir(path)) + "/" + filepath.Base(path)
	for _, g := range guests {
		files, err := readDirIfExists(filepath.Join(d.layout.images(), g.Name()))
		if err != nil {
			return d.unavailable(err)
		}
		for _, f := range files {
			if ctx.Err() != nil {
				return d.unavailable(ctx.Err())
			}
			// an image whose header cannot be read does not count as a clone
			if h, _ := headerOf(filepath.Join(d.layout.images(), g.Name(), f.Name())); strings.HasSuffix(h.Backing,
				backing) {
				return model.Errorf(storage.ErrInUse, "volume %s is the base of %s/%s: delete its linked clones first",
					volid, g.Name(), f.Name())
			}
		}
	}
	return nil
}

// Source implements storage.Copier.
func (d *Driver) Source(ctx context.Context, volid, snapshot string) (src storage.Source, release func(), err error) {
	path, v, err := d.layout.ParseOpenable(volid)
	if err != nil {
		return src, nil, err
	}
	if snapshot != "" {
		if err := FindSnapshot(ctx, d, volid, snapshot); err != nil {
			return src, nil, err
		}
	}
	src, err = d.call(ctx, "Source", func() (storage.Source, error) {
		src := storage.Source{File: path, Format: v.Format, Snapshot: snapshot}
		if snapshot != "" && v.Format == storage.Raw {
			src.File, src.Snapshot = SnapshotPath(path, snapshot), ""
		}
		if err := d.statVolume(src.File, &v); err != nil {
			return src, d.volumeError(volid, err)
		}
		src.Size, src.Used = v.Size, v.Used
		var err error
		src.Files, err = d.backingChain(volid, path, v.Format)
		src.Chain = src.Files
		return src, err
	})
	return src, func() {}, err
}

// Copy implements storage.Copier. A raw copy of a raw image on the same XFS is a reflink, unless the storage
// preallocates.
func (d *Driver) Copy(ctx context.Context, a storage.Allocation, src storage.Source) (storage.Volume, error) {
	a, err := d.layout.Normalize(a)
	if err != nil {
		return storage.Volume{}, err
	}
	if a.Size, err = CopySize("the source", src.Size, a.Size); err != nil {
		return storage.Volume{}, err
	}
	return d.call(ctx, "Copy", func() (storage.Volume, error) { return d.copyOf(ctx, a, src) })
}

func (d *Driver) copyOf(ctx context.Context, a storage.Allocation, src storage.Source) (storage.Volume, error) {
	from := d.openForReflink(a, src)
	if from == nil {
		return d.createCopy(ctx, a, src)
	}
	defer from.Close()
	if err := d.checkSpace(storage.MinFreeSpace(a.Size)); err != nil {
		return storage.Volume{}, err
	}
	return d.createVolume(ctx, a, func(part string) error {
		to, err := os.OpenFile(part, os.O_WRONLY, 0)
		if err == nil {
			err = errors.Join(reflinkInSteps(ctx, to, from, src.Size), to.Truncate(a.Size), to.Close())
		}
		return d.storageError("create volume", err)
	})
}

// openForReflink opens the source and keeps writers out until it is closed. It returns nil if the data must be copied,
// and for a source that has a writer, which qemu-img then reports.
func (d *Driver) openForReflink(a storage.Allocation, src storage.Source) *os.File {
	if a.Format != storage.Raw || src.Format != storage.Raw || !filepath.IsAbs(src.File) || !d.copiesByReflink() {
		return nil
	}
	var file, here unix.Stat_t
	if errors.Join(unix.Stat(src.File, &file), unix.Stat(d.imageFileSystem(), &here)) != nil ||
		file.Dev != here.Dev || file.Mode&unix.S_IFMT != unix.S_IFREG || file.Size != src.Size {
		return nil
	}
	f, err := os.Open(src.File)
	if err != nil {
		return nil
	}
	// Like QEMU, deny writing to others, and then look for a process that already has that permission.
	deny := unix.Flock_t{Type: unix.F_RDLCK, Start: qemuDeniesWrite, Len: 1}
	writer := unix.Flock_t{Type: unix.F_WRLCK, Start: qemuWrites, Len: 1}
	if unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &deny) != nil ||
		unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &writer) != nil || writer.Type != unix.F_UNLCK {
		f.Close()
		return nil
	}
	return f
}

// The bytes of an image that QEMU locks for the write permission (block/file-posix.c).
const (
	qemuWrites      = 101
	qemuDeniesWrite = 201
)

// reflinkInSteps shows progress and can be cancelled, because a fragmented image has millions of extents.
func reflinkInSteps(ctx context.Context, to, from *os.File, size int64) error {
	for at := int64(0); at < size && ctx.Err() == nil; at += units.GiB {
		n := min(size-at, units.GiB)
		if err := unix.IoctlFileCloneRange(int(to.Fd()), &unix.FileCloneRange{
			Src_fd: int64(from.Fd()), Src_offset: uint64(at), Src_length: uint64(n), Dest_offset: uint64(at),
		}); err != nil {
			return &os.PathError{Op: "reflink", Path: from.Name(), Err: err}
		}
		storage.Progress(ctx, at+n, size)
	}
	return ctx.Err()
}
