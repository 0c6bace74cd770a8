package demotest

import (
	"context"
	"fmt"
	"io"
	"path"

	"sauh.dev/sauh/internal/backup"
)

// backupContent replaces guestfish, and has the same files in every backup. A file's content is its path, and that of
// an archive also has its format. An injected failure of BackupFiles.Download occurs after all content was written.
type backupContent struct{ n *Node }

// HostileName is the name of a file in the directory /rootfs of every backup.
const HostileName = "<b>\"a'\r\n\x1b[2J\xff"

func backupFiles() map[string][]backup.Entry {
	file := func(dir, name string) backup.Entry {
		return backup.Entry{Name: name, Type: backup.RegularFile, Size: int64(len(dir + "/" + name)), Modified: Start}
	}
	return map[string][]backup.Entry{
		"/": {{Name: "rootfs", Type: backup.FileSystem, FileSystem: "ext4"}},
		"/rootfs": {
			file("/rootfs", HostileName),
			{Name: "bin", Type: backup.Symlink, Modified: Start},
			{Name: "etc", Type: backup.Directory, Modified: Start},
		},
		"/rootfs/etc": {file("/rootfs/etc", "hosts")},
	}
}

func (r backupContent) Stat(_ context.Context, _, name string) (backup.Entry, error) {
	for _, e := range backupFiles()[path.Dir(name)] {
		if e.Name == path.Base(name) {
			return e, nil
		}
	}
	return backup.Entry{}, backup.NoSuchEntry(name)
}

func (r backupContent) List(ctx context.Context, volid, dir string) ([]backup.Entry, error) {
	entries, err := backupFiles()[dir], r.n.failure("BackupFiles.List")
	if entries != nil || err != nil {
		return entries, err
	}
	e, err := r.Stat(ctx, volid, dir)
	e.Name = "."
	return []backup.Entry{e}, err
}

func (r backupContent) Download(_ context.Context, volid, name string, format backup.Packing, w io.Writer) error {
	if _, err := fmt.Fprint(w, name+string(format)); err != nil {
		return err
	}
	return r.n.record("BackupFiles.Download", "%s %q", volid, name+string(format))
}
