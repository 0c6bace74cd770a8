package storage

import (
	"bytes"
	"context"
	"errors"
	"io"
)

// File is a file that users upload to a storage: an ISO image, a disk image to import, or a container template.
type File struct {
	Content string // ISO, Import or Template
	Name    string // such as "debian.iso"; the extension gives the format
	Size    int64  // upper bound in bytes; 0 if unknown
	// Replace allows a file of the same name to exist. That file stays until the new one is complete.
	Replace bool
}

// FileStore is a Driver that accepts uploaded files.
type FileStore interface {
	// CheckFile validates a file before its upload starts. Errors: model.ErrInvalid, ErrExists, ErrNoSpace,
	// ErrUnavailable.
	CheckFile(ctx context.Context, f File) error
	// ReceiveFile creates a volume from r. A read error is returned unchanged and leaves nothing behind. Other errors
	// are those of CheckFile.
	ReceiveFile(ctx context.Context, f File, r io.Reader) (Volume, error)
	// FileToImport returns the path of an import image or a container template. An image must only be passed to
	// Driver.Import, which inspects it first, and never to QEMU. Errors: model.ErrInvalid for any other volume,
	// ErrNotFound.
	FileToImport(ctx context.Context, volid string) (path string, err error)
}

// SameContent reads a and b to their ends, or until they differ.
func SameContent(a, b io.Reader) (bool, error) {
	var x, y bytes.Buffer
	for {
		n, errA := x.ReadFrom(io.LimitReader(a, 1<<20))
		_, errB := y.ReadFrom(io.LimitReader(b, 1<<20))
		if err := errors.Join(errA, errB); err != nil || !bytes.Equal(x.Bytes(), y.Bytes()) {
			return false, err
		}
		if n < 1<<20 {
			return true, nil
		}
		x.Reset()
		y.Reset()
	}
}
