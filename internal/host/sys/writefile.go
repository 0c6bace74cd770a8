package sys

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// WriteFile replaces file atomically and durably, with mode 0600. It creates a missing directory with mode 0700.
func WriteFile(file string, data []byte) error { return writeFile(file, data, 0o600) }

// WritePublicFile is like WriteFile, with mode 0644.
func WritePublicFile(file string, data []byte) error { return writeFile(file, data, 0o644) }

func writeFile(file string, data []byte, mode os.FileMode) error {
	dir := filepath.Dir(file)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("write %s: %w", file, err)
	}
	f, err := os.CreateTemp(dir, "."+filepath.Base(file)+"-*") // mode 0600
	if err != nil {
		return fmt.Errorf("write %s: %w", file, err)
	}
	_, err = f.Write(data)
	err = errors.Join(err, f.Chmod(mode), f.Sync(), f.Close())
	if err == nil {
		err = os.Rename(f.Name(), file)
	}
	if err != nil {
		_ = os.Remove(f.Name()) // the first error is the one to report
		return fmt.Errorf("write %s: %w", file, err)
	}
	return syncDir(dir)
}

// RemoveFile deletes a file durably. A missing file is not an error.
func RemoveFile(file string) error {
	err := os.Remove(file)
	if err == nil {
		return syncDir(filepath.Dir(file))
	}
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}

func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("write to %s: %w", dir, err)
	}
	if err := errors.Join(d.Sync(), d.Close()); err != nil {
		return fmt.Errorf("write to %s: %w", dir, err)
	}
	return nil
}
