// Package archive keeps backups as files in a directory, with the names and formats of Proxmox VE's dump/.
//
// Invariant: an archive gets its name only when it and its companion files are complete and durable. DESIGN.md has
// the protocol between writers on several nodes.
//
// Start reading with [Open].
package archive

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// directory is a backup.Target.
type directory struct {
	path string
	host string // tag of this host in the names of partial archives
}

// Open returns the target in dir. Its parent must exist; dir itself is created for the first backup.
func Open(dir string) (backup.Target, error) {
	host, err := os.Hostname()
	if err != nil {
		return nil, err
	}
	d := &directory{path: filepath.Clean(dir), host: hostTag(host)}
	if _, err := os.Stat(filepath.Dir(d.path)); err != nil {
		return nil, d.explain(err)
	}
	return d, nil
}

func (d *directory) Close() error { return nil }

func (d *directory) join(file string) string { return filepath.Join(d.path, file) }

// explain wraps a file system error in the matching sentinel error, and adds a remedy.
func (d *directory) explain(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return model.Errorf(storage.ErrNoSpace, "no space left in %s; remove old backups or use another storage",
			d.path)
	}
	return model.Errorf(model.ErrUnavailable, "%v; check the storage of %s", err, d.path)
}

func (d *directory) files() ([]string, error) {
	entries, err := os.ReadDir(d.path)
	if errors.Is(err, fs.ErrNotExist) {
		_, err = os.Stat(filepath.Dir(d.path))
	}
	files := make([]string, len(entries))
	for i, e := range entries {
		files[i] = e.Name()
	}
	return files, d.explain(err)
}

func (d *directory) List(ctx context.Context) ([]backup.Info, error) {
	files, err := d.files()
	if err != nil {
		return nil, err
	}
	var all []backup.Info
	for i, file := range files {
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		storage.Progress(ctx, int64(i), int64(len(files)))
		a, err := d.find(namePrefix + file)
		if errors.Is(err, model.ErrNotFound) {
			continue
		} else if err != nil {
			return nil, err
		}
		info, err := d.describe(a)
		if err != nil {
			return nil, err
		}
		all = append(all, info)
	}
	return all, nil
}

// entry is an existing archive.
type entry struct {
	name
	size int64
}

func (d *directory) find(volume string) (entry, error) {
	notFound := model.Errorf(model.ErrNotFound, "backup %q does not exist in %s",
		strings.TrimPrefix(volume, namePrefix),
		d.path)
	n, ok := parseName(volume)
	if !ok {
		return entry{},
			fmt.Errorf("%w; the name of an archive must end in .vma or .tar, followed by .zst, .gz or .lzo if it is "+
				"compressed", notFound)
	}
	stat, err := os.Stat(d.join(n.file))
	if isAbsent(err) || err == nil && !stat.Mode().IsRegular() {
		return entry{}, notFound
	} else if err != nil {
		return entry{}, d.explain(err)
	}
	return entry{name: n, size: stat.Size()}, nil
}

// isAbsent reports whether err means that a name does not lead to a file.
func isAbsent(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ELOOP) || errors.Is(err, syscall.ENAMETOOLONG)
}

func (d *directory) Delete(_ context.Context, volume string) error {
	a, err := d.find(volume)
	if err != nil {
		return err
	}
	if protected, err := d.exists(a.file + protectedSuffix); err != nil {
		return err
	} else if protected {
		return model.Errorf(model.ErrBusy, "backup %s is protected; remove its protection first", a.file)
	}
	if err := d.remove(a.file); err != nil {
		return err
	}
	return errors.Join(d.removeCompanions(a.name), d.sync())
}

func (d *directory) exists(file string) (bool, error) {
	_, err := os.Lstat(d.join(file))
	if isAbsent(err) {
		return false, nil
	}
	return err == nil, d.explain(err)
}

func (d *directory) remove(file string) error {
	if err := os.Remove(d.join(file)); !isAbsent(err) {
		return d.explain(err)
	}
	return nil
}

func (d *directory) sync() error { return d.explain(syncDir(d.path)) }

func syncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	defer dir.Close()
	return dir.Sync()
}

// create makes the directory, but not its parent, which may be a mount point whose storage is gone.
func (d *directory) create() error {
	err := os.Mkdir(d.path, 0o755)
	if errors.Is(err, fs.ErrExist) {
		return nil
	} else if err != nil {
		return d.explain(fmt.Errorf("create the directory for backups: %w", err))
	}
	return d.explain(syncDir(filepath.Dir(d.path)))
}
