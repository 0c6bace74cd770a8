package nfs

import (
	"bufio"
	"context"
	"errors"
	"io"
	"io/fs"
	"math"
	"path"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/storage/nfs3"
)

// CheckFile implements storage.FileStore, only for ISO images.
func (d *Direct) CheckFile(ctx context.Context, file storage.File) error {
	at, v, err := d.newFile(file)
	if err != nil {
		return err
	}
	return d.withConn(ctx, func(f *nfs3.FS) error { return d.checkTarget(ctx, f, file, at, v.ID) })
}

func (d *Direct) newFile(file storage.File) (string, storage.Volume, error) {
	if file.Content == storage.Import || file.Content == storage.Template {
		return "", storage.Volume{}, d.noImports()
	}
	return d.layout.NewFile(file)
}

// noImports is the error for import images and templates, which must be inspected as local files.
func (d *Direct) noImports() error {
	return model.Invalidf("content", "storage %s is not mounted on this node, and import images and container "+
		"templates must be accessible as files: use another storage, such as local", d.cfg.Name)
}

// checkTarget rejects a file whose name is taken or that does not fit.
func (d *Direct) checkTarget(ctx context.Context, f *nfs3.FS, file storage.File, at, volid string) error {
	if _, err := f.Stat(ctx, exportPath(at)); err == nil && !file.Replace {
		return dir.FileExists(volid)
	} else if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return d.storageError(volid, err)
	}
	return d.checkSpace(ctx, file.Size)
}

// HasContent reports whether an existing file consists of what r returns.
func (d *Direct) HasContent(ctx context.Context, file storage.File, r io.Reader) (same bool, err error) {
	at, v, err := d.newFile(file)
	if err != nil {
		return false, err
	}
	err = d.withConn(ctx, func(f *nfs3.FS) error {
		existing, err := f.Open(ctx, exportPath(at))
		if err != nil {
			return d.storageError(v.ID, err)
		}
		same, err = storage.SameContent(bufio.NewReaderSize(io.NewSectionReader(existing, 0, math.MaxInt64), 1<<20), r)
		return err
	})
	return same, err
}

// FileToImport implements storage.FileStore.
func (d *Direct) FileToImport(context.Context, string) (string, error) { return "", d.noImports() }

// ReceiveFile implements storage.FileStore.
func (d *Direct) ReceiveFile(ctx context.Context, file storage.File, r io.Reader) (storage.Volume, error) {
	at, v, err := d.newFile(file)
	if err != nil {
		return v, err
	}
	err = d.withConn(ctx, func(f *nfs3.FS) error {
		if err := d.checkTarget(ctx, f, file, at, v.ID); err != nil {
			return err
		}
		part := path.Join(path.Dir(at), partName())
		if err := createPart(ctx, f, part); err != nil {
			return d.storageError("", err)
		}
		defer d.discard(ctx, path.Dir(part), part)
		if err := d.fill(ctx, f, part, r); err != nil {
			return err
		}
		name := f.Link
		if file.Replace {
			name = f.Rename
		}
		err := name(ctx, exportPath(part), exportPath(at))
		if errors.Is(err, fs.ErrExist) {
			return dir.FileExists(v.ID)
		} else if err != nil {
			return d.storageError("", err)
		}
		return d.stat(ctx, f, at, &v)
	})
	return v, err
}

// fill copies r to the part file. It returns read errors unchanged.
func (d *Direct) fill(ctx context.Context, f *nfs3.FS, part string, r io.Reader) error {
	to, err := f.Open(ctx, exportPath(part))
	if err != nil {
		return d.storageError("", err)
	}
	buffer := make([]byte, 1<<20)
	for at, have := int64(0), 0; ; {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		n, readErr := r.Read(buffer[have:])
		have += n
		if have < len(buffer) && readErr == nil {
			continue
		}
		if readErr != nil && !errors.Is(readErr, io.EOF) {
			return readErr
		}
		if _, err := to.WriteAt(buffer[:have], at); err != nil {
			return d.storageError("", err)
		}
		if readErr != nil {
			return d.storageError("", f.Chmod(ctx, exportPath(part), 0o644))
		}
		at, have = at+int64(have), 0
	}
}

// Snippet implements storage.SnippetStore.
func (d *Direct) Snippet(ctx context.Context, volid string) (text []byte, err error) {
	at, err := d.layout.Snippet(volid)
	if err != nil {
		return nil, err
	}
	err = d.withConn(ctx, func(f *nfs3.FS) error {
		file, err := f.Open(ctx, exportPath(at))
		if err == nil {
			text, err = io.ReadAll(io.NewSectionReader(file, 0, storage.MaxSnippet+1))
		}
		if err == nil && len(text) > storage.MaxSnippet {
			return model.Invalidf("volid", "snippet %s is larger than %d bytes", volid, storage.MaxSnippet)
		}
		return d.storageError(volid, err)
	})
	return text, err
}
