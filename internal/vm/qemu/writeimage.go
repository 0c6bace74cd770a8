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

// WriteImage writes content to the start of an existing image of any format, using tmpPath as a temporary file. It
// returns storage.ErrInUse if a QEMU process has the image open.
func WriteImage(ctx context.Context, path string, format storage.Format, content []byte, tmpPath string) (err error) {
	if err := os.WriteFile(tmpPath, content, 0o600); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.Remove(tmpPath)) }()
	defer sys.HoldZvols(ctx, path)()
	_, err = sys.Output(ctx, "qemu-img", "convert", "-q", "-n", "-t", "writeback", "-f", "raw", "-O", string(format),
		tmpPath, path)
	if err != nil && strings.Contains(err.Error(), "Is another process using the image") {
		return model.Errorf(storage.ErrInUse, "%s is in use by another process", path)
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}

// ReadImage returns the guest-visible content of an image without trailing zeroes, using tmpPath as a temporary file.
// No process may be writing to the image.
func ReadImage(ctx context.Context, path string, format storage.Format, tmpPath string) (content []byte, err error) {
	defer func() {
		if gone := os.Remove(tmpPath); !errors.Is(gone, fs.ErrNotExist) {
			err = errors.Join(err, gone)
		}
	}()
	defer sys.HoldZvols(ctx, path)()
	if _, err := sys.Output(ctx, "qemu-img", "convert", "-q", "-f", string(format), "-O", "raw", path,
		tmpPath); err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	content, err = os.ReadFile(tmpPath)
	return bytes.TrimRight(content, "\x00"), err
}
