package configfs

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fs"
	"golang.org/x/sys/unix"
)

// rename moves a file by its paths.
func (t *tree) rename(ctx context.Context, from, to string, flags uint32) syscall.Errno {
	ctx = context.WithoutCancel(ctx)
	if isLocal(from) && isLocal(to) {
		if err := os.MkdirAll(filepath.Dir(t.localPath(to)), 0o700); err != nil {
			return fs.ToErrno(err)
		}
		return fs.ToErrno(unix.Renameat2(unix.AT_FDCWD, t.localPath(from), unix.AT_FDCWD, t.localPath(to), uint(flags)))
	}
	if flags&^unix.RENAME_NOREPLACE != 0 {
		return syscall.EINVAL
	}
	ifRevision := int64(Any)
	if flags != 0 {
		ifRevision = 0
	}
	for _, path := range []string{from, to} {
		if errno := t.checkWritable(path); errno != 0 {
			return errno
		}
	}
	switch {
	case isLocal(from):
		return t.publish(ctx, from, to, ifRevision)
	case isLocal(to):
		// Editors make backups this way before they write a new file. In between, the guest, storage or HA resource
		// would not exist.
		return t.refuse(from, fmt.Errorf("%w by renaming, which would remove it temporarily: copy it instead",
			ErrImmutable))
	}
	if _, revision, ok := t.content(from); !ok || revision == 0 {
		return syscall.EXDEV // a directory, or a file that is not stored yet
	}
	if _, _, taken := t.content(to); taken && ifRevision == 0 {
		return syscall.EEXIST
	}
	if err := t.Changer.Rename(ctx, from, to); err != nil {
		return t.refuse(to, err)
	}
	t.warn(to)
	return 0
}

// publish moves a local (node-only, temporary) file into the store, the cluster's etcd.
func (t *tree) publish(ctx context.Context, from, to string, ifRevision int64) syscall.Errno {
	info, err := os.Lstat(t.localPath(from))
	switch {
	case err != nil:
		return fs.ToErrno(err)
	case !info.Mode().IsRegular():
		return syscall.EXDEV
	case info.Size() > t.limit(to):
		return t.refuse(to, tooLargeError{})
	}
	data, err := os.ReadFile(t.localPath(from))
	if err != nil {
		return fs.ToErrno(err)
	}
	if _, err := t.put(ctx, to, data, ifRevision); err != nil {
		return t.refuse(to, err)
	}
	return fs.ToErrno(os.Remove(t.localPath(from)))
}
