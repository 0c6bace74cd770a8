package files

import (
	"archive/tar"
	"path"
	"strings"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
)

const (
	// maxIndexSize keeps the backup worker process below 256 MiB. It holds about a million files.
	maxIndexSize = 150 << 20
	// nodeSize and dirSize are the memory for an entry and for a directory, without their names, in bytes.
	nodeSize, dirSize = 80, 450
)

// node is an entry of an archive. Of several entries with one name, the last counts.
type node struct {
	size, modified int64
	// headerNumber is the position, from 1, of the tar header that has the file's content. It is 0 for a directory
	// without a header.
	headerNumber uint32
	kind         byte // a type flag of tar other than TypeLink
	// hardLink means that the content is stored under another name.
	hardLink bool
}

// index has the entries of an archive by directory and name.
type index struct {
	version string
	dirs    map[string]map[string]node
	size    int
}

func newIndex(version string) *index {
	return &index{version: version, dirs: map[string]map[string]node{"/": {}}}
}

func (x *index) find(name string) (node, bool) {
	if name == "/" {
		return node{kind: tar.TypeDir}, true
	}
	n, ok := x.dirs[path.Dir(name)][path.Base(name)]
	return n, ok
}

// add indexes h, whose position in the archive is at.
func (x *index) add(h *tar.Header, at uint32) error {
	n := node{modified: h.ModTime.Unix(), headerNumber: at, kind: h.Typeflag}
	switch {
	case h.Name == "/":
		return nil
	case h.Typeflag == tar.TypeLink:
		var ok bool
		if n, ok = x.find(h.Linkname); !ok || n.kind == tar.TypeDir {
			return malformed("%q is a hard link to %q, which is not a file in it", h.Name, h.Linkname)
		}
		n.hardLink = true
	case h.Typeflag == tar.TypeReg:
		n.size = h.Size
	case entryType(h.Typeflag) == "":
		return nil // such as a global header
	}
	return x.put(h.Name, n)
}

func (x *index) put(name string, n node) error {
	if x.size += nodeSize + len(path.Base(name)); x.size > maxIndexSize {
		return model.Errorf(model.ErrInvalid, "the archive has too many files to browse; extract the files with tar, "+
			"or back up the container to a repository")
	}
	parent := path.Dir(name)
	if _, ok := x.find(parent); !ok {
		if err := x.put(parent, node{kind: tar.TypeDir}); err != nil {
			return err
		}
	}
	// Entries below a symbolic link could make the user's tar or unzip write outside of its directory.
	switch {
	case x.dirs[parent] == nil:
		return malformed("%q is below a file that is not a directory", name)
	case n.kind != tar.TypeDir && x.dirs[name] != nil:
		return malformed("%q is both a directory and a file", name)
	case n.kind == tar.TypeDir && x.dirs[name] == nil:
		x.dirs[strings.Clone(name)] = map[string]node{}
		x.size += dirSize + len(name)
	}
	x.dirs[parent][strings.Clone(path.Base(name))] = n
	return nil
}

func malformed(format string, args ...any) error {
	return model.Errorf(backup.ErrCorrupt, "the archive is malformed: "+format+"; use another backup", args...)
}

// visit calls f for a path and for everything below it.
func (x *index) visit(name string, n node, f func(name string, n node)) {
	f(name, n)
	for base, child := range x.dirs[name] {
		x.visit(path.Join(name, base), child, f)
	}
}

func (n node) entry(name string) backup.Entry {
	return backup.Entry{Name: name, Type: entryType(n.kind), Size: n.size, Modified: n.modified}
}

// entryType returns "" for a header that is not a file.
func entryType(kind byte) backup.EntryType {
	switch kind {
	case tar.TypeReg:
		return backup.RegularFile
	case tar.TypeDir:
		return backup.Directory
	case tar.TypeSymlink:
		return backup.Symlink
	case tar.TypeBlock:
		return backup.BlockDevice
	case tar.TypeChar:
		return backup.CharDevice
	case tar.TypeFifo:
		return backup.NamedPipe
	}
	return ""
}
