package dir

import (
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// Layout holds the rules for file volumes: paths, names and request validation. It accesses no files, so a driver that
// reaches the files in another way can share it. The driver is responsible for locking and publishing.
type Layout struct{ cfg Config }

// NewLayout validates the configuration as New does. All paths start with Config.Path.
func NewLayout(cfg Config) (Layout, error) {
	d, err := New(cfg)
	if err != nil {
		return Layout{}, err
	}
	return d.layout, nil
}

// ParseDisk is Parse for operations that apply only to guest disks.
func (l Layout) ParseDisk(volid string) (string, storage.Volume, error) {
	path, v, err := l.Parse(volid)
	if err == nil && v.Content != storage.Images {
		err = model.Invalidf("volid", "%s is a read-only file, not a guest disk", volid)
	}
	return path, v, err
}

// ParseOpenable is Parse for volumes that QEMU or qemu-img may open directly. That excludes import images, whose
// headers are untrusted.
func (l Layout) ParseOpenable(volid string) (string, storage.Volume, error) {
	path, v, err := l.Parse(volid)
	if err == nil && v.Content == storage.Import {
		err = model.Errorf(model.ErrInvalid, "%s is an import image, not a disk: import it with %s:0,import-from=%s",
			volid, l.cfg.Name, volid)
	}
	if err == nil && v.Content == storage.Template {
		err = model.Errorf(model.ErrInvalid, "%s is a container template, not a disk: use it with `sauh ct create`",
			volid)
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
		return "", model.Invalidf("content", "storage %s does not allow snippets: its content types are %s",
			l.cfg.Name, strings.Join(l.cfg.Content, ","))
	}
	return l.ContentDir(storage.Snippets) + strings.TrimPrefix(name, storage.Snippets), nil
}
