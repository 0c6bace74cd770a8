package qemu

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// WriteImage writes content to the beginning of an image that is there, whatever its format; passing is a file that may be used on
// the way. storage.ErrInUse if a QEMU has the image open.
func WriteImage(ctx context.Context, path string, format storage.Format, content []byte, passing string) (err error) {
	if err := os.WriteFile(passing, content, 0o600); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.Remove(passing)) }()
	defer sys.HoldZvols(ctx, path)()
	_, err = sys.Output(ctx, "qemu-img", "convert", "-q", "-n", "-t", "writeback", "-f", "raw", "-O", string(format), passing, path)
	if err != nil && strings.Contains(err.Error(), "Is another process using the image") {
		return model.Errorf(storage.ErrInUse, "%s is in use by another process", path)
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}

// ReadImage returns what a guest sees of an image that no process writes to, without the zeroes at its end; passing is a file that may be used on the way.
func ReadImage(ctx context.Context, path string, format storage.Format, passing string) (content []byte, err error) {
	defer func() {
		if gone := os.Remove(passing); !errors.Is(gone, fs.ErrNotExist) {
			err = errors.Join(err, gone)
		}
	}()
	defer sys.HoldZvols(ctx, path)()
	if _, err := sys.Output(ctx, "qemu-img", "convert", "-q", "-f", string(format), "-O", "raw", path, passing); err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	content, err = os.ReadFile(passing)
	return bytes.TrimRight(content, "\x00"), err
}
