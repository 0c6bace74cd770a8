package storage

import (
	"bytes"
	"context"
	"errors"
	"io"
)

// File is one that people bring to a storage: the image of a CD or of a disk to be imported, or a container template.
type File struct {
	Content string // ISO, Import or Template
	Name    string // "debian.iso"; its ending says what it is
	Size    int64  // bytes, at most; 0 if nobody knows
	// Replace allows a file of the same name to exist. That file stays until the new one is complete.
	Replace bool
}

// Keeper is a Driver that takes such files.
type Keeper interface {
	// CheckFile says what speaks against a file before any of it is there. model.ErrInvalid, ErrExists, ErrNoSpace, ErrUnavailable.
	CheckFile(ctx context.Context, f File) error
	// ReceiveFile makes a volume of what r gives until io.EOF. Any other error of r is returned as it is, and nothing is left then. Errors otherwise as CheckFile.
	ReceiveFile(ctx context.Context, f File, r io.Reader) (Volume, error)
	// FileToImport is the path of an image to be imported, for Driver.Import alone, which looks at it first. No QEMU may open it.
	// It also returns the path of a container template. model.ErrInvalid for any other volume, ErrNotFound.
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
