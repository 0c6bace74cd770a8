package dir

import (
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// Layout has the rules of file volumes: where the files are, what they are called, and which requests are refused. It
// touches no file, so that a driver that reaches the files in another way can share it. Locking and publication are
// the driver's.
type Layout struct{ cfg Config }

// NewLayout checks the configuration as New does; Config.Path is what all paths begin with.
func NewLayout(cfg Config) (Layout, error) {
	d, err := New(cfg)
	if err != nil {
		return Layout{}, err
	}
	return d.layout, nil
}

// Disk is Place for what only a guest's own disk can do.
func (l Layout) Disk(volid string) (string, storage.Volume, error) {
	path, v, err := l.Place(volid)
	if err == nil && v.Content != storage.Images {
		err = model.Invalidf("volid", "%s is a read-only file, not a guest disk", volid)
	}
	return path, v, err
}

// Opened is Place for what QEMU or qemu-img is to open as it is. Images to be imported are not: whoever brought one may have written anything into its header.
func (l Layout) Opened(volid string) (string, storage.Volume, error) {
	path, v, err := l.Place(volid)
	if err == nil && v.Content == storage.Import {
		err = model.Errorf(model.ErrInvalid, "%s is an import image, not a disk: import it with %s:0,import-from=%s", volid, l.cfg.Name, volid)
	}
	if err == nil && v.Content == storage.Template {
		err = model.Errorf(model.ErrInvalid, "%s is a container template, not a disk: use it with `sauh ct create`", volid)
	}
	return path, v, err
}

// Snippet returns the path of a snippet, if its name is valid and the storage may hold any.
func (l Layout) Snippet(volid string) (path string, err error) {
	name, ok := strings.CutPrefix(volid, l.cfg.Name+":")
	if !ok || !snippetName.MatchString(name) {
		return "", model.Invalidf("volid", "%q is not a snippet: use %s:snippets/NAME", volid, l.cfg.Name)
	}
	if l.cfg.Content != nil && !slices.Contains(l.cfg.Content, storage.Snippets) {
		return "", model.Invalidf("content", "storage %s does not allow snippets: its content types are %s", l.cfg.Name, strings.Join(l.cfg.Content, ","))
	}
	return l.ContentDir(storage.Snippets) + strings.TrimPrefix(name, storage.Snippets), nil
}
