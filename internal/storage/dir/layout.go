package dir

import (
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// Layout is where the files of such a storage lie and what they are called, for a driver that reaches them in another way than as this node's files. It touches none.
type Layout struct{ d *Driver }

// NewLayout checks the configuration as New does; Config.Path is what all paths begin with.
func NewLayout(cfg Config) (Layout, error) {
	d, err := New(cfg)
	return Layout{d}, err
}

// Place takes a volume id apart: the file's path, and what the id itself says of the volume. model.ErrInvalid.
func (l Layout) Place(volid string) (path string, v storage.Volume, err error) {
	return l.d.split(volid)
}

// Disk is Place for what only a guest's own disk can do.
func (l Layout) Disk(volid string) (path string, v storage.Volume, err error) { return l.d.disk(volid) }

// Opened is Place for what QEMU is to open as it is.
func (l Layout) Opened(volid string) (path string, v storage.Volume, err error) {
	return l.d.opened(volid)
}

// Wanted checks an allocation and fills in the format. Its size may be 0.
func (l Layout) Wanted(a storage.Allocation) (storage.Allocation, error) { return l.d.wanted(a) }

// Base is the base that a clone's header names; ok is false for any other file.
func (l Layout) Base(h storage.Header) (path string, v storage.Volume, ok bool) {
	return l.d.baseNamed(h)
}

// NewFile says where a file will be that somebody brings.
func (l Layout) NewFile(f storage.File) (path string, v storage.Volume, err error) {
	return l.d.newFile(f)
}

// Snippet is where one is.
func (l Layout) Snippet(volid string) (path string, err error) { return l.d.snippet(volid) }

// snippet checks the name of one, and that the storage may hold any.
func (d *Driver) snippet(volid string) (path string, err error) {
	name, ok := strings.CutPrefix(volid, d.cfg.Name+":")
	if !ok || !snippetName.MatchString(name) {
		return "", model.Invalidf("volid", "%q is not a snippet: use %s:snippets/NAME", volid, d.cfg.Name)
	}
	if d.cfg.Content != nil && !slices.Contains(d.cfg.Content, storage.Snippets) {
		return "", model.Invalidf("content", "storage %s does not allow snippets: its content types are %s", d.cfg.Name, strings.Join(d.cfg.Content, ","))
	}
	return d.contentDir(storage.Snippets) + strings.TrimPrefix(name, storage.Snippets), nil
}
