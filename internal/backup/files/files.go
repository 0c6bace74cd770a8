// Package files implements backup.Browser for a [Source] of files: it packs downloads as zip or tar, and indexes
// containers' archives. Package guestfs is the source for disks. DESIGN.md describes the whole path of a request.
//
// Invariant: a download that is not complete and intact ends with an error, and an archive then lacks its end. Start
// reading at [New].
package files

import (
	"archive/tar"
	"context"
	"fmt"
	"io"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
)

// Source has the files of a backup. Paths and errors are those of backup.Browser.
type Source interface {
	Stat(ctx context.Context, path string) (backup.Entry, error)
	List(ctx context.Context, path string) ([]backup.Entry, error)
	// Read writes the content of a regular file.
	Read(ctx context.Context, path string, w io.Writer) error
	// Walk visits a path and everything below it. The names in the headers are paths, and a hard link refers to an
	// entry that has been visited. With preferCopies, a hard link is passed as a regular file where that is cheap.
	Walk(ctx context.Context, path string, preferCopies bool, visit Visit) error
	Close() error
}

// Visit receives a file. It need not read the content.
type Visit = func(h *tar.Header, content io.Reader) error

// New returns a browser for s. Closing the browser closes s.
func New(s Source) backup.Browser { return browser{s} }

type browser struct{ Source }

func (b browser) Download(ctx context.Context, path string, format backup.Packing, w io.Writer) error {
	e, err := b.Stat(ctx, path)
	switch {
	case err != nil:
		return err
	case format == backup.Zip:
		return b.writeZip(ctx, path, w)
	case format == backup.Tar:
		return b.writeTar(ctx, path, w)
	case e.Type != backup.RegularFile:
		return model.Errorf(model.ErrInvalid, "%q is not a regular file; download it as a tar archive, or if it is a "+
			"symbolic link, download its target", path)
	}
	counted := &countingWriter{to: w}
	if err := b.Read(ctx, path, counted); err != nil {
		return err
	}
	if counted.n != e.Size {
		return fmt.Errorf("%q has %d bytes instead of %d; its file system is damaged, so use another backup",
			path, counted.n, e.Size)
	}
	return nil
}

type countingWriter struct {
	to io.Writer
	n  int64
}

func (w *countingWriter) Write(p []byte) (int, error) {
	n, err := w.to.Write(p)
	w.n += int64(n)
	return n, err
}
