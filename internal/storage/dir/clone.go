package dir

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// Resize implements storage.Resizer. QEMU enlarges the file of an image that it has open by itself.
func (d *Driver) Resize(ctx context.Context, volid string, size int64, open bool) error {
	path, v, err := d.disk(volid)
	if err != nil {
		return err
	}
	if storage.IsBase(volid) {
		return model.Invalidf("size", "%s is a read-only template volume: clone it and resize the clone's disk", volid)
	}
	if size > storage.MaxSize {
		return storage.BadSize(size)
	}
	size = storage.RoundUp(size, sizeUnit)
	return d.change(ctx, "Resize", func() error {
		if err := d.measure(path, &v); err != nil {
			return d.volumeError(volid, err)
		}
		if size < v.Size {
			return model.Invalidf("size", "%s is already %s, and shrinking a disk is not supported: it would truncate the file system", volid, units.FormatBytes(v.Size))
		}
		if err := d.fits(d.need(size-v.Size, min(size-v.Size, storage.ThinNeed(size)))); err != nil || open || size == v.Size {
			return err
		}
		if err := d.sound(volid, path, v.Format); err != nil {
			return err
		}
		return d.resizeImage(ctx, path, v.Format, size)
	})
}

// MakeBase implements storage.Cloner.
func (d *Driver) MakeBase(ctx context.Context, volid string) (storage.Volume, error) {
	path, v, err := d.disk(volid)
	if err != nil {
		return v, err
	}
	to := filepath.Join(filepath.Dir(path), "base-"+strings.TrimPrefix(strings.TrimPrefix(filepath.Base(path), "base-"), "vm-"))
	v.ID = strings.TrimSuffix(volid, filepath.Base(path)) + filepath.Base(to)
	return within(ctx, d, "MakeBase", func() (storage.Volume, error) {
		if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) && exists(to) {
			return v, d.volumeError(v.ID, d.measure(to, &v)) // done before
		}
		snaps, err := d.snapshotsOf(ctx, volid, path, v.Format)
		if err == nil && len(snaps) > 0 {
			err = model.Invalidf("template", "%s has snapshots (%s): delete them first", volid, strings.Join(snaps, ", "))
		}
		if err != nil {
			return v, err
		}
		f, err := d.lock(volid, path)
		if err != nil {
			return v, err
		}
		defer f.Close()
		// A link fails if the name is taken, which a rename does not. An earlier try may have made it.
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
		return v, d.volumeError(v.ID, d.measure(to, &v))
	})
}

func sameFile(a, b string) bool {
	x, err1 := os.Lstat(a)
	y, err2 := os.Lstat(b)
	return err1 == nil && err2 == nil && os.SameFile(x, y)
}

// Clone implements storage.Cloner: a qcow2 image whose header names the base.
func (d *Driver) Clone(ctx context.Context, volid string, a storage.Allocation) (storage.Volume, error) {
	base, v, err := d.disk(volid)
	if err != nil {
		return v, err
	}
	if !storage.IsBase(volid) {
		return v, model.Invalidf("full", "%s is not a template volume, so a linked clone is not possible: create a full clone, or convert the guest to a template first", volid)
	}
	a.Format = cmp.Or(a.Format, storage.QCOW2)
	if a.Format != storage.QCOW2 {
		return v, model.Invalidf("format", "a linked clone on storage %s must be qcow2: omit the format, or create a full clone", d.cfg.Name)
	}
	if a, err = d.wanted(a); err != nil {
		return v, err
	}
	return within(ctx, d, "Clone", func() (storage.Volume, error) {
		release, err := d.holdBase(ctx, volid, base)
		if err != nil {
			return v, err
		}
		defer release()
		if err := d.measure(base, &v); err != nil {
			return v, d.volumeError(volid, err)
		}
		if err := d.sound(volid, base, v.Format); err != nil {
			return v, err
		}
		if a.Size != 0 && a.Size < v.Size {
			return v, model.Invalidf("size", "%s is %s, larger than the requested size of %s", volid, units.FormatBytes(v.Size), units.FormatBytes(a.Size))
		}
		return d.make(ctx, a, func(part string) error {
			above := filepath.Join("..", filepath.Base(filepath.Dir(base)), filepath.Base(base))
			return d.qemuImg(ctx, "create", "-q", "-f", "qcow2", "-F", string(v.Format), "-b", above, part, strconv.FormatInt(max(a.Size, v.Size), 10))
		})
	})
}

// holdBase keeps a base from being deleted while a clone of it is made.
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
		select {
		case <-ctx.Done():
			f.Close()
			return nil, model.Errorf(storage.ErrInUse, "volume %s is being cloned or deleted: %v", volid, err)
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// unused refuses to delete a base that has clones; the caller has its locks.
func (d *Driver) unused(ctx context.Context, volid, path string) error {
	if !storage.IsBase(volid) {
		return nil
	}
	guests, err := entries(d.images())
	if err != nil {
		return d.unavailable(err)
	}
	// What is before it is "..", or "nfs://server/export/images" in a clone by a node that does not mount the storage.
	above := "/" + filepath.Base(filepath.Dir(path)) + "/" + filepath.Base(path)
	for _, g := range guests {
		files, err := entries(filepath.Join(d.images(), g.Name()))
		if err != nil {
			return d.unavailable(err)
		}
		for _, f := range files {
			if ctx.Err() != nil {
				return d.unavailable(ctx.Err())
			}
			if h, _ := headerOf(filepath.Join(d.images(), g.Name(), f.Name())); strings.HasSuffix(h.Backing, above) { // one that cannot be read needs no base
				return model.Errorf(storage.ErrInUse, "volume %s is the base of %s/%s: delete its linked clones first", volid, g.Name(), f.Name())
			}
		}
	}
	return nil
}

// Source implements storage.Copier.
func (d *Driver) Source(ctx context.Context, volid, snapshot string) (src storage.Source, release func(), err error) {
	path, v, err := d.opened(volid)
	if err != nil {
		return src, nil, err
	}
	if snapshot != "" {
		have, err := d.Snapshots(ctx, volid)
		if err != nil {
			return src, nil, err
		}
		if !slices.Contains(have, snapshot) {
			return src, nil, noSnapshot(volid, snapshot)
		}
	}
	src, err = within(ctx, d, "Source", func() (storage.Source, error) {
		src := storage.Source{File: path, Format: v.Format, Snapshot: snapshot}
		if snapshot != "" && v.Format == storage.Raw {
			src.File, src.Snapshot = snapFile(path, snapshot), ""
		}
		if err := d.measure(src.File, &v); err != nil {
			return src, d.volumeError(volid, err)
		}
		src.Size, src.Used = v.Size, v.Used
		var err error
		src.Files, err = d.lineage(volid, path, v.Format)
		return src, err
	})
	return src, func() {}, err
}

// Copy implements storage.Copier.
func (d *Driver) Copy(ctx context.Context, a storage.Allocation, src storage.Source) (storage.Volume, error) {
	a, err := d.wanted(a)
	if err != nil {
		return storage.Volume{}, err
	}
	if a.Size != 0 && a.Size < src.Size {
		return storage.Volume{}, model.Invalidf("size", "the source is %s, larger than the requested size of %s", units.FormatBytes(src.Size), units.FormatBytes(a.Size))
	}
	a.Size = storage.RoundUp(cmp.Or(a.Size, src.Size), sizeUnit)
	return within(ctx, d, "Copy", func() (storage.Volume, error) {
		if err := d.fits(d.need(a.Size, src.Used)); err != nil {
			return storage.Volume{}, err
		}
		return d.make(ctx, a, func(part string) error { return d.copyImage(ctx, part, a, src) })
	})
}
