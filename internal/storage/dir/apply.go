package dir

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"syscall"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
)

// applyChanges writes changes into an image that is large enough for them.
func (d *Driver) applyChanges(ctx context.Context, path string, f storage.Format, all parts) error {
	image, err := nbd.OpenImage(ctx, path, string(f))
	if err != nil {
		return d.storageError("open "+filepath.Base(path), err)
	}
	var streamErr error // of the stream, not of the image
	err = apply(image, func(do applier) (imageErr error) {
		streamErr = all(func(offset, length int64, content []byte) error {
			imageErr = do(offset, length, content)
			return imageErr
		})
		return imageErr
	})
	return cmp.Or(d.writeError(err), streamErr)
}

// apply writes parts into an image, and closes it.
func apply(image *nbd.Image, all parts) error {
	var unflushed int64
	err := all(func(offset, length int64, content []byte) error {
		if content == nil { // zeroing a hole would allocate qcow2 metadata for it
			return eachData(image.Conn, offset, offset+length, image.WriteZeroes)
		}
		if unflushed += length; unflushed > storage.MaxSegment { // so that no flush looks like a stall
			if err := image.Flush(); err != nil {
				return err
			}
			unflushed = 0
		}
		return image.Write(content, offset)
	})
	return errors.Join(err, image.Close())
}

// eachData calls f for the extents of a range that are not known to be zero.
func eachData(image *nbd.Conn, at, end int64, f func(offset, length int64) error) error {
	for at < end {
		all, err := image.Status(nbd.Allocation, at, end-at)
		if err != nil {
			return err
		}
		for _, e := range all {
			if at += e.Length; e.Flags&nbd.Zero != 0 {
				continue
			}
			if err := f(e.Offset, e.Length); err != nil {
				return err
			}
		}
	}
	return nil
}

// writeError converts an NBD error to a storage error.
func (d *Driver) writeError(err error) error {
	if refused, ok := errors.AsType[*nbd.Error](err); ok && syscall.Errno(refused.Errno) == syscall.ENOSPC {
		return d.layout.NoSpace("ran out of space while writing a replica")
	}
	if err != nil {
		return model.Errorf(storage.ErrUnavailable, "storage %s: write replica: %v", d.cfg.Name, err)
	}
	return nil
}
