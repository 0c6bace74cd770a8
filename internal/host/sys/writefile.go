package sys

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// WriteFile puts data into file with mode 0600, whole or not at all, and on the disk when it returns: after a crash
// the file is the old or the new one. The directory is made with mode 0700 if it is missing.
func WriteFile(file string, data []byte) error { return writeFile(file, data, 0o600) }

// WritePublicFile does the same with mode 0644, for files that everybody reads.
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
		_ = os.Remove(f.Name()) // the error above is the one that counts
		return fmt.Errorf("write %s: %w", file, err)
	}
	return syncDir(dir)
}

// RemoveFile deletes a file so that a power cut cannot bring it back. A missing file is no error.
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
