package dir

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// Snippets have their own methods, and Parse does not accept them, so that no guest can open one as a disk.

func (d *Driver) snippetID(name string) string {
	return d.cfg.Name + ":" + storage.Snippets + "/" + name
}

func snippetVolume(volid string, info fs.FileInfo) storage.Volume {
	return storage.Volume{
		ID: volid, Content: storage.Snippets, Format: "snippet",
		Size: info.Size(), Used: info.Size(), Changed: info.ModTime().Unix(),
	}
}

// SnippetPath returns the path of a snippet, which need not exist.
func (d *Driver) SnippetPath(volid string) (string, error) { return d.layout.Snippet(volid) }

// ListSnippets returns the snippets by name. It returns none if the storage does not allow snippets.
func (d *Driver) ListSnippets(ctx context.Context) ([]storage.Volume, error) {
	if allowed := storage.CheckContent(d.cfg.Name, d.cfg.Content, storage.Snippets) == nil; !allowed {
		return nil, nil
	}
	return d.call(ctx, "ListSnippets", func() ([]storage.Volume, error) {
		files, err := readDirIfExists(d.layout.ContentDir(storage.Snippets))
		if err != nil {
			return nil, d.unavailable(err)
		}
		var volumes []storage.Volume
		for _, file := range files {
			volid := d.snippetID(file.Name())
			path, err := d.layout.Snippet(volid)
			if err != nil {
				continue
			}
			if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() {
				volumes = append(volumes, snippetVolume(volid, info))
			}
		}
		return volumes, nil
	})
}

func (d *Driver) newSnippet(name string) (path string, err error) {
	if !newFileName.MatchString(name) || len(name) > longestName {
		return "", model.Invalidf("filename",
			"%q is not a valid snippet name: use at most 250 letters, digits, '.', '_', '+' and '-'", name)
	}
	return d.layout.Snippet(d.snippetID(name))
}

// CheckSnippet reports why ReceiveSnippet would refuse a name. Errors are as for CheckFile.
func (d *Driver) CheckSnippet(ctx context.Context, f storage.File) error {
	path, err := d.newSnippet(f.Name)
	if err != nil {
		return err
	}
	return d.callNoResult(ctx, "CheckSnippet", func() error { return d.checkSnippetTarget(f, path) })
}

// checkSnippetTarget also refuses to replace an executable file: the guests that use it as their hook script could no
// longer start.
func (d *Driver) checkSnippetTarget(f storage.File, path string) error {
	volid := d.snippetID(f.Name)
	if info, err := os.Stat(path); err == nil && f.Replace && info.Mode()&0o111 != 0 {
		return model.Errorf(storage.ErrExists, "%s is executable, and an uploaded snippet is not: edit the file on "+
			"the node, or delete it first", volid)
	}
	return d.checkTarget(f, path, volid)
}

// ReceiveSnippet creates a snippet from r, completely or not at all. Only the owner can read the file, because
// cloud-init data often contains secrets. It is never executable, because hook scripts run as root.
func (d *Driver) ReceiveSnippet(ctx context.Context, f storage.File, r io.Reader) (storage.Volume, error) {
	path, err := d.newSnippet(f.Name)
	if err != nil {
		return storage.Volume{}, err
	}
	text, err := io.ReadAll(io.LimitReader(r, storage.MaxSnippet+1))
	if err != nil {
		return storage.Volume{}, err
	}
	if len(text) > storage.MaxSnippet {
		return storage.Volume{}, model.Invalidf("filename", "snippet %s is larger than the limit of 1 MiB", f.Name)
	}
	return d.call(ctx, streamOp, func() (storage.Volume, error) { return d.writeSnippet(f, path, text) })
}

func (d *Driver) writeSnippet(f storage.File, path string, text []byte) (v storage.Volume, err error) {
	volid := d.snippetID(f.Name)
	f.Size = int64(len(text))
	if err := d.checkSnippetTarget(f, path); err != nil {
		return v, err
	}
	dir := filepath.Dir(path)
	part, err := createPartFile(dir)
	if err != nil {
		return v, d.storageError("create "+volid, err)
	}
	defer func() { _ = os.Remove(part) }()
	if err := errors.Join(os.WriteFile(part, text, 0o600), syncFile(part)); err != nil {
		return v, d.storageError("create "+volid, err)
	}
	info, err := os.Stat(part)
	if err != nil {
		return v, d.storageError("create "+volid, err)
	}
	if info.Mode()&0o111 != 0 { // CIFS and FAT take the mode from their mount options
		return v, model.Errorf(model.ErrInvalid, "storage %s makes every file executable, so an uploaded snippet "+
			"could run as root: mount it with a file mode such as 0644", d.cfg.Name)
	}
	if err := d.nameFile(f, part, path, volid); err != nil {
		return v, err
	}
	return snippetVolume(volid, info), d.storageError("create "+volid, syncFile(dir))
}

// DeleteSnippet removes a snippet. Errors: storage.ErrNotFound, model.ErrInvalid.
func (d *Driver) DeleteSnippet(ctx context.Context, volid string) error {
	path, err := d.layout.Snippet(volid)
	if err != nil {
		return err
	}
	return d.callNoResult(ctx, "DeleteSnippet", func() error { return d.volumeError(volid, os.Remove(path)) })
}
