package repo

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

func newDirectory(dir string, timeout time.Duration) (backend, error) {
	if !filepath.IsAbs(dir) {
		return nil, model.Invalidf("path", "%q is not an absolute path", dir)
	}
	return &files{
		root:       filepath.Clean(dir),
		connect:    func(context.Context) (fileSystem, error) { return local{}, nil },
		disconnect: func() {},
		timeout:    timeout,
	}, nil
}

// local is this node's file system.
type local struct{}

func localError(err error) error {
	switch {
	case errors.Is(err, unix.ENOSPC), errors.Is(err, unix.EDQUOT):
		return storage.ErrNoSpace
	case errors.Is(err, fs.ErrPermission), errors.Is(err, unix.EROFS), errors.Is(err, unix.ENOTDIR):
		return permanentErrorf("%v; check that the path is a directory to which root can write", err)
	}
	return err
}

func (local) open(name string) (readerAtCloser, error) {
	file, err := os.Open(name)
	return file, localError(err)
}

func (local) stat(name string) (fs.FileInfo, error) {
	info, err := os.Stat(name)
	return info, localError(err)
}

func (local) readDir(name string) ([]fs.FileInfo, error) {
	dir, err := os.Open(name)
	if err != nil {
		return nil, localError(err)
	}
	defer dir.Close()
	return dir.Readdir(0)
}

func (local) writeNew(ctx context.Context, name string, data []byte) error {
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return localError(err)
	}
	err = writePieces(ctx, file, data, file.Sync)
	return localError(errors.Join(err, file.Close()))
}

func (local) rename(from, to string, replace bool) error {
	if replace {
		return localError(os.Rename(from, to))
	}
	err := unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_NOREPLACE)
	if errors.Is(err, unix.EINVAL) { // NFS, and many FUSE file systems
		if err = os.Link(from, to); err == nil {
			err = os.Remove(from)
		} else if _, statErr := os.Lstat(to); errors.Is(statErr, fs.ErrNotExist) {
			err = os.Rename(from, to) // no hard links either
		}
	}
	return localError(err)
}

func (local) remove(name string) error { return localError(os.Remove(name)) }

func (local) mkdir(name string) error { return localError(os.Mkdir(name, 0o700)) }

func (local) syncDir(name string) error {
	dir, err := os.Open(name)
	if err != nil {
		return localError(err)
	}
	defer dir.Close()
	if err := dir.Sync(); !errors.Is(err, unix.EINVAL) { // some network file systems cannot sync a directory
		return localError(err)
	}
	return nil
}
