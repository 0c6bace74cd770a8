package dir

import (
	"context"
	"errors"
	"path/filepath"
	"syscall"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
)

// carryOut writes changes into an image that has their size.
func (d *Driver) carryOut(ctx context.Context, path string, f storage.Format, parts func(func(offset, length int64, content []byte) error) error) error {
	image, err := nbd.OpenImage(ctx, path, string(f))
	if err != nil {
		return d.translate("open "+filepath.Base(path), err)
	}
	var own error // of the image, not of the stream
	err = parts(func(offset, length int64, content []byte) error {
		own = image.Apply(offset, length, content)
		return own
	})
	closed := image.Close()
	if err != nil && own == nil {
		return err
	}
	return d.written(errors.Join(own, closed))
}

// written turns what a server of images says into the storage's errors.
func (d *Driver) written(err error) error {
	var refused *nbd.Error
	if errors.As(err, &refused) && syscall.Errno(refused.Errno) == syscall.ENOSPC {
		return d.noSpace("ran out of space while writing a replica")
	}
	if err != nil {
		return model.Errorf(storage.ErrUnavailable, "storage %s: write replica: %v", d.cfg.Name, err)
	}
	return nil
}
