package dir

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// newFileName matches valid names for uploads. Existing files may have any name that does not start with a dot.
var newFileName = regexp.MustCompile(`^[a-zA-Z0-9_][a-zA-Z0-9._+-]*$`)

// longestName leaves space for a prefix; file systems allow 255 bytes.
const longestName = 250

// CheckFile implements storage.FileStore.
func (d *Driver) CheckFile(ctx context.Context, f storage.File) error {
	path, v, err := d.layout.NewFile(f)
	if err != nil {
		return err
	}
	return d.callNoResult(ctx, "CheckFile", func() error { return d.checkTarget(f, path, v.ID) })
}

// NewFile validates an upload and returns its path and volume.
func (l Layout) NewFile(f storage.File) (path string, v storage.Volume, err error) {
	extensions := ".iso or .img"
	switch f.Content {
	case storage.ISO:
	case storage.Import:
		extensions = ".qcow2, .raw, .vmdk, .vdi, .vhd, .vhdx, .ova or .ovf"
	case storage.Template:
		extensions = ".tar, .tar.gz, .tgz, .tar.xz or .tar.zst"
	default:
		return "", v, model.Invalidf("content",
			"content type %q cannot be uploaded or downloaded to storage %s: use iso, import or vztmpl",
			f.Content, l.cfg.Name)
	}
	if err := storage.CheckContent(l.cfg.Name, l.cfg.Content, f.Content); err != nil {
		return "", v, err
	}
	path, v, err = l.Parse(l.cfg.Name + ":" + f.Content + "/" + f.Name)
	if err != nil || v.Content != f.Content || !newFileName.MatchString(f.Name) || len(f.Name) > longestName {
		return "", v, model.Invalidf("filename", "%q is not a valid file name for content type %s: "+
			"use at most 250 letters, digits, '.', '_', '+' and '-', ending in %s", f.Name, f.Content, extensions)
	}
	return path, v, nil
}

// checkTarget rejects a file whose name is taken or that does not fit.
func (d *Driver) checkTarget(f storage.File, path, volid string) error {
	if info, err := os.Lstat(path); err == nil && (!f.Replace || info.IsDir()) {
		return FileExists(volid)
	}
	return d.checkSpace(f.Size)
}

// FileExists is the error for an upload or download whose name is taken.
func FileExists(volid string) error {
	return model.Errorf(storage.ErrExists, "%s already exists: delete it first, or choose another file name", volid)
}

// FileToImport implements storage.FileStore.
func (d *Driver) FileToImport(ctx context.Context, volid string) (string, error) {
	path, v, err := d.layout.Parse(volid)
	if err != nil {
		return "", err
	}
	if v.Content != storage.Import && v.Content != storage.Template {
		return "", model.Invalidf("volid", "%s is not an import image", volid)
	}
	return d.call(ctx, "FileToImport", func() (string, error) {
		info, err := os.Lstat(path)
		if err == nil && !info.Mode().IsRegular() {
			return "", model.Errorf(storage.ErrUnavailable, "volume %s is not a regular file", volid)
		}
		return path, d.volumeError(volid, err)
	})
}

// ReceiveFile implements storage.FileStore.
func (d *Driver) ReceiveFile(ctx context.Context, f storage.File, r io.Reader) (storage.Volume, error) {
	path, v, err := d.layout.NewFile(f)
	if err != nil {
		return v, err
	}
	return d.call(ctx, streamOp, func() (storage.Volume, error) {
		if err := d.checkTarget(f, path, v.ID); err != nil {
			return v, err
		}
		dir := filepath.Dir(path)
		part, err := createPartFile(dir)
		if err != nil {
			return v, d.storageError("create "+v.ID, err)
		}
		defer func() { _ = os.Remove(part) }()
		if err := d.fill(ctx, part, v.ID, r); err != nil {
			return v, err
		}
		if err := d.nameFile(f, part, path, v.ID); err != nil {
			return v, err
		}
		return v, d.storageError("create "+v.ID, errors.Join(syncFile(dir), d.statVolume(path, &v)))
	})
}

// nameFile gives a complete file its name in one step. Unlike a rename, a link fails if the name is taken.
func (d *Driver) nameFile(f storage.File, part, path, volid string) error {
	name := os.Link
	if f.Replace {
		name = os.Rename
	}
	err := name(part, path)
	if errors.Is(err, fs.ErrExist) {
		return FileExists(volid)
	}
	return d.storageError("create "+volid, err)
}

// fill copies r to the part file and syncs it.
func (d *Driver) fill(ctx context.Context, part, volid string, r io.Reader) error {
	f, err := os.OpenFile(part, os.O_WRONLY, 0)
	if err != nil {
		return d.storageError("create "+volid, err)
	}
	defer f.Close()
	src := &source{ctx: ctx, r: r}
	_, err = io.Copy(f, src)
	if src.err != nil {
		return src.err
	}
	// Every guest may read it, whatever user it runs as.
	return d.storageError("create "+volid, errors.Join(err, f.Chmod(0o644), f.Sync()))
}

// source records a reader's error, to distinguish it from errors of the destination, and fails when ctx ends.
type source struct {
	ctx context.Context //nolint:containedctx // io.Reader takes no context
	r   io.Reader
	err error
}

func (s *source) Read(p []byte) (int, error) {
	if s.err = s.ctx.Err(); s.err != nil {
		return 0, s.err
	}
	n, err := s.r.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		s.err = err
	}
	return n, err
}
