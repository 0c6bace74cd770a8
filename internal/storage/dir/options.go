package dir

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"sauh.dev/sauh/internal/storage"
)

// Options are the settings that directory and NFS storages share. The zero value has the defaults.
type Options struct {
	// Format is the default format of new volumes; "" is raw.
	Format storage.Format
	// Preallocation is qemu-img's mode for new volumes; "" is off.
	Preallocation string
	// ISODir, ImportDir, SnippetDir, TemplateDir and BackupDir are clean paths below the storage; "" is the default.
	ISODir, ImportDir, SnippetDir, TemplateDir, BackupDir string
}

// Creation says which directories a node creates when it first uses a storage. It never does so again: a directory
// that is missing later is probably on a disk that is not mounted, and new disks must not land below the mount point.
type Creation struct {
	// Record is the path of a node-local file whose existence means that the node has seen the directory. If it is "",
	// nothing is created.
	Record string
	// Base creates the storage's own directory, and Subdirs those of its content types.
	Base, Subdirs bool
}

// ContentDir is the directory for a content type.
func (l Layout) ContentDir(content string) string {
	dir := content
	switch content {
	case storage.ISO:
		dir = cmp.Or(l.cfg.ISODir, "template/iso")
	case storage.Template:
		dir = cmp.Or(l.cfg.TemplateDir, "template/cache")
	case storage.Backup:
		dir = cmp.Or(l.cfg.BackupDir, "dump")
	case storage.RootDir:
		dir = storage.Images
	case storage.Import:
		dir = cmp.Or(l.cfg.ImportDir, dir)
	case storage.Snippets:
		dir = cmp.Or(l.cfg.SnippetDir, dir)
	}
	return filepath.Join(l.cfg.Path, dir)
}

// createDirsOnFirstUse applies Config.Create. It leaves a missing directory for the caller to report.
func (d *Driver) createDirsOnFirstUse() error {
	c := d.cfg.Create
	if c.Record == "" || exists(c.Record) {
		return nil
	}
	_, err := os.Stat(d.cfg.Path)
	if errors.Is(err, fs.ErrNotExist) && c.Base {
		if err = os.MkdirAll(d.cfg.Path, 0o755); err != nil {
			return err
		}
	}
	if err != nil {
		return nil //nolint:nilerr // see above
	}
	// Neither failure makes the storage unusable: it may be read-only, and the node's own disk may be full.
	for _, content := range []string{
		storage.Images, storage.RootDir, storage.ISO, storage.Import, storage.Snippets, storage.Template,
		storage.Backup,
	} {
		if c.Subdirs && slices.Contains(d.cfg.Content, content) {
			_ = os.MkdirAll(d.layout.ContentDir(content), 0o755)
		}
	}
	if os.MkdirAll(filepath.Dir(c.Record), 0o700) == nil {
		_ = os.WriteFile(c.Record, nil, 0o600)
	}
	return nil
}
