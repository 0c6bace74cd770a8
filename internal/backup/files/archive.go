package files

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"io"
	"maps"
	"path"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
)

// maxCopied is the size of the largest hard-linked file that is buffered in memory to output a copy for each link.
const maxCopied = 16 << 20

// Archive is a stream of files that can only be read from its start.
type Archive interface {
	// Version changes with the content.
	Version() (string, error)
	// Scan visits all entries, whose names are paths. If it returns nil, the archive is intact.
	Scan(ctx context.Context, visit Visit) error
}

// Indexed returns the files of an archive. The first call reads and checks all of it, and keeps an index in memory. A
// download reads the archive again, up to the last file that it needs.
func Indexed(a Archive) Source { return &indexed{archive: a, lock: NewLock()} }

type indexed struct {
	archive Archive
	lock    Lock
	index   *index // guarded by lock
}

func (s *indexed) Close() error { return nil }

// find builds the index if it is missing or outdated.
func (s *indexed) find(ctx context.Context, name string) (*index, node, error) {
	if err := s.lock.Take(ctx); err != nil {
		return nil, node{}, err
	}
	defer s.lock.Release()
	version, err := s.archive.Version()
	if err != nil {
		return nil, node{}, err
	}
	if s.index == nil || s.index.version != version {
		s.index = nil
		x, at := newIndex(version), uint32(0)
		err := s.archive.Scan(ctx, func(h *tar.Header, _ io.Reader) error {
			at++
			return x.add(h, at)
		})
		if err != nil {
			return nil, node{}, err
		}
		s.index = x
	}
	n, ok := s.index.find(name)
	if !ok {
		return nil, node{}, backup.NoSuchEntry(name)
	}
	return s.index, n, nil
}

func (s *indexed) Stat(ctx context.Context, name string) (backup.Entry, error) {
	_, n, err := s.find(ctx, name)
	return n.entry(path.Base(name)), err
}

func (s *indexed) List(ctx context.Context, dir string) ([]backup.Entry, error) {
	x, n, err := s.find(ctx, dir)
	switch {
	case err != nil:
		return nil, err
	case n.kind != tar.TypeDir:
		return []backup.Entry{n.entry(".")}, nil
	case len(x.dirs[dir]) > backup.MaxEntries:
		return nil, backup.TooManyEntries(dir)
	}
	var entries []backup.Entry
	for _, name := range slices.Sorted(maps.Keys(x.dirs[dir])) {
		entries = append(entries, x.dirs[dir][name].entry(name))
	}
	return entries, nil
}

func (s *indexed) Read(ctx context.Context, name string, w io.Writer) error {
	return s.Walk(ctx, name, false, func(_ *tar.Header, content io.Reader) error {
		_, err := io.Copy(w, content)
		return err
	})
}

var errStopScan = errors.New("the rest of the archive is not needed")

func (s *indexed) Walk(ctx context.Context, top string, preferCopies bool, visit Visit) error {
	x, root, err := s.find(ctx, top)
	if err != nil {
		return err
	}
	// A hard link's content is stored with an earlier entry, which may be outside top.
	links, last := map[uint32][]string{}, uint32(0)
	x.visit(top, root, func(name string, n node) {
		if last = max(last, n.headerNumber); n.hardLink {
			links[n.headerNumber] = append(links[n.headerNumber], name)
		}
	})
	below, at := strings.TrimSuffix(top, "/")+"/", uint32(0)
	err = s.archive.Scan(ctx, func(h *tar.Header, content io.Reader) error {
		if at++; at > last {
			return errStopScan
		}
		names := links[at]
		slices.Sort(names)
		if n, _ := x.find(h.Name); n.headerNumber == at && !n.hardLink && strings.HasPrefix(h.Name+"/", below) {
			names = slices.Insert(names, 0, h.Name)
		}
		return visitAs(names, h, content, preferCopies, visit)
	})
	if err != nil && !errors.Is(err, errStopScan) {
		return err
	}
	// Only the version that was indexed is known to be intact. Deletion is harmless, because the file was open.
	if version, err := s.archive.Version(); err == nil && version != x.version {
		return model.Errorf(model.ErrUnavailable, "the archive has changed while it was read; retry")
	} else if !errors.Is(err, model.ErrNotFound) {
		return err
	}
	return nil
}

// visitAs visits one file once for each of its names, as hard links or as copies.
func visitAs(names []string, h *tar.Header, content io.Reader, preferCopies bool, visit Visit) error {
	copies := preferCopies && len(names) > 1 && h.Size <= maxCopied
	var data []byte
	if copies {
		var err error
		if data, err = io.ReadAll(content); err != nil {
			return err
		}
	}
	for i, name := range names {
		member := *h
		if member.Name = name; copies {
			content = bytes.NewReader(data)
		} else if i > 0 {
			member.Typeflag, member.Linkname = tar.TypeLink, names[0]
		}
		if err := visit(&member, content); err != nil {
			return err
		}
	}
	return nil
}
