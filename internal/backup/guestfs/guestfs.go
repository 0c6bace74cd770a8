// Package guestfs reads the files in the disks of a backup with libguestfs. The root directory has one entry for each
// partition, logical volume and unpartitioned disk.
//
// Invariant: the node's kernel never mounts or parses these disks. Only the appliance does, which is a VM without a
// network that runs as an unprivileged user. Start reading at [Open].
package guestfs

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/files"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/untar"
)

// Open returns the files in disks. The first call starts the appliance, and so does the call after one that was
// cancelled or could not read a disk. It requires root.
func Open(disks []backup.DiskReader, o backup.BrowseOptions) files.Source {
	disks = slices.DeleteFunc(slices.Clone(disks), func(d backup.DiskReader) bool {
		return strings.HasPrefix(d.Device, "drive-efidisk") || strings.HasPrefix(d.Device, "drive-tpmstate")
	})
	return &source{disks: disks, options: o, lock: files.NewLock()}
}

type source struct {
	disks   []backup.DiskReader
	options backup.BrowseOptions

	lock        files.Lock // guards the fields below
	appliance   *appliance
	fileSystems []fileSystem
	mounted     string // a device
}

// Close waits for the call in progress.
func (s *source) Close() error {
	if err := s.lock.Take(context.Background()); err != nil {
		return err
	}
	defer s.lock.Release()
	if s.appliance != nil {
		s.appliance.close()
	}
	return nil
}

func (s *source) start(ctx context.Context) (err error) {
	if len(s.disks) == 0 || s.appliance != nil && !s.appliance.closed {
		return nil
	}
	s.mounted = ""
	if s.appliance, err = launch(ctx, s.disks, s.options); err != nil {
		return err
	}
	if s.fileSystems, err = findFileSystems(ctx, s.appliance, s.disks); err != nil {
		s.appliance.close()
	}
	return err
}

// file is a file of the mounted file system, or the root of the backup.
type file struct {
	// path is its path in the appliance, and "" for the root.
	path   string
	status status
	entry  backup.Entry
}

// withFile calls f with the file at a path of the backup, while it holds the lock.
func (s *source) withFile(ctx context.Context, name string, f func(file) error) error {
	if err := s.lock.Take(ctx); err != nil {
		return err
	}
	defer s.lock.Release()
	if err := s.start(ctx); err != nil {
		return err
	}
	found, err := s.find(ctx, name)
	if err == nil {
		err = f(found)
	}
	var failed commandError
	switch {
	case !errors.As(err, &failed):
		return err
	case strings.HasSuffix(failed.Error(), ": No such file or directory"),
		strings.HasSuffix(failed.Error(), ": Not a directory"):
		return backup.NoSuchEntry(name)
	}
	s.appliance.close() // it may have crashed
	return fmt.Errorf("read %q: %w; if its file system is damaged, use another backup, or restore this one to a new "+
		"guest and repair it there", name, err)
}

func (s *source) find(ctx context.Context, name string) (f file, err error) {
	if name == "/" {
		return file{entry: backup.Entry{Name: "/", Type: backup.Directory}}, nil
	}
	top, below, _ := strings.Cut(name[1:], "/")
	i := slices.IndexFunc(s.fileSystems, func(fs fileSystem) bool { return fs.name == top })
	if i < 0 {
		return f, backup.NoSuchEntry("/" + top)
	}
	fs := s.fileSystems[i]
	if s.mounted != fs.device {
		s.mounted = ""
		if err := fs.mount(ctx, s.appliance); err != nil {
			return f, err
		}
		s.mounted = fs.device
	}
	// Some commands would resolve a symbolic link in the appliance's own root.
	if parent := path.Dir("/" + below); parent != "/" {
		resolved, err := s.appliance.text(ctx, "realpath", parent)
		if err != nil {
			return f, err
		}
		if resolved = strings.TrimSuffix(resolved, "\n"); resolved != parent {
			return f, model.Errorf(model.ErrNotFound, "%q leads through a symbolic link; use %q", name,
				path.Join("/", top, resolved, path.Base(name)))
		}
	}
	f.path = "/./" + below // libguestfs takes a path that starts with /dev/ for a device
	f.status, err = s.appliance.lstat(ctx, f.path)
	if f.entry = f.status.entry(path.Base(name)); below == "" {
		f.entry = fs.entry()
	}
	return f, err
}

func (f fileSystem) entry() backup.Entry {
	return backup.Entry{Name: f.name, Type: backup.FileSystem, FileSystem: f.kind}
}

func (s *source) Stat(ctx context.Context, name string) (e backup.Entry, err error) {
	err = s.withFile(ctx, name, func(f file) error {
		e = f.entry
		return nil
	})
	return e, err
}

func (s *source) List(ctx context.Context, dir string) (entries []backup.Entry, err error) {
	err = s.withFile(ctx, dir, func(f file) (err error) {
		switch {
		case dir == "/":
			for _, fs := range s.fileSystems {
				entries = append(entries, fs.entry())
			}
			return nil
		case !f.entry.Type.IsDir():
			entries = []backup.Entry{f.status.entry(".")}
			return nil
		}
		out, err := s.appliance.text(ctx, "ls0", f.path, "-")
		if errors.Is(err, errLongOutput) || strings.Count(out, "\x00") > backup.MaxEntries {
			return backup.TooManyEntries(dir)
		} else if err != nil {
			return err
		}
		names := slices.Sorted(strings.SplitSeq(out, "\x00"))[1:] // the empty text after the last name sorts first
		entries, err = s.appliance.describe(ctx, f.path, names)
		return err
	})
	return entries, err
}

func (s *source) Read(ctx context.Context, name string, w io.Writer) error {
	return s.withFile(ctx, name, func(f file) error { return s.appliance.run(ctx, w, "download", f.path, "-") })
}

func (s *source) Walk(ctx context.Context, top string, _ bool, visit files.Visit) error {
	return s.withFile(ctx, top, func(f file) error {
		switch h := f.status.header(top); {
		case top == "/":
			return model.Errorf(model.ErrInvalid,
				"the file systems of a backup cannot be downloaded together; select one")
		case f.entry.Type.IsDir():
			return s.consume(ctx, func(r io.Reader) error { return visitTar(top, r, visit) },
				"tar-out", f.path, "-", "numericowner:true", "xattrs:true", "acls:true")
		case f.entry.Type == backup.RegularFile:
			return s.consume(ctx, func(r io.Reader) error { return visit(h, r) }, "download", f.path, "-")
		case f.entry.Type == backup.Symlink:
			target, err := s.appliance.text(ctx, "readlink", f.path)
			if err != nil {
				return err
			}
			h.Linkname = strings.TrimSuffix(target, "\n")
			return visit(h, strings.NewReader(""))
		case f.entry.Type == backup.Socket:
			return model.Errorf(model.ErrInvalid, "%q is a socket, which has no content to download", top)
		default:
			return visit(h, strings.NewReader(""))
		}
	})
}

// consume passes a command's output to read.
func (s *source) consume(ctx context.Context, read func(io.Reader) error, argv ...string) error {
	r, w := io.Pipe()
	ran := make(chan error, 1)
	go func() {
		err := s.appliance.run(ctx, w, argv...)
		_ = w.CloseWithError(err) // it never fails
		ran <- err
	}()
	err := read(r)
	if err == nil {
		_, err = io.Copy(io.Discard, r) // tar pads its output
	}
	_ = r.CloseWithError(err)
	return cmp.Or(<-ran, err)
}

// visitTar reads the archive of the directory top. Whatever names the appliance sends, they stay below top.
func visitTar(top string, r io.Reader, visit files.Visit) error {
	for entries := untar.NewReader(r); ; {
		h, err := entries.Next()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if h.Name = path.Join(top, path.Join("/", h.Name)); h.Typeflag == tar.TypeLink {
			h.Linkname = path.Join(top, path.Join("/", h.Linkname))
		}
		if err := visit(h, entries); err != nil {
			return err
		}
	}
}
