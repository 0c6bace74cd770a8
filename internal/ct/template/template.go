// Package template unpacks container templates: tar archives of a root file system, and OCI image archives.
//
// Invariant: an archive is untrusted. No entry, symbolic link or hard link changes anything outside the target
// directory, and no device node is created. Start reading at [Unpack].
package template

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"syscall"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/inroot"
)

// ErrNoSpace means that the target file system is full.
var ErrNoSpace = errors.New("the container's volume or its storage is full")

// Options adjust [Unpack].
type Options struct {
	// IgnoreErrors logs and skips entries that cannot be created. A damaged archive and a full disk are still errors.
	IgnoreErrors bool
	// Log receives progress and warnings. It may be nil.
	Log func(format string, args ...any)
}

// Info describes a template. All fields are zero for a root file system archive.
type Info struct {
	OCI bool
	// Entrypoint is the image's entry point followed by its default arguments.
	Entrypoint []string
	// Env has the form NAME=VALUE.
	Env []string
	// WorkDir, User and StopSignal are the image's values, unchecked, and may be empty.
	WorkDir, User, StopSignal string
}

// Unpack extracts file into the directory root, which may be a detached mount but not an idmapped one. The format and
// the compression (none, gzip, xz, zstd) are detected from the content. Numeric owners, modes, times, hard links, file
// capabilities, user attributes and holes are preserved. After an error, root is incomplete.
//
// Errors: model.ErrInvalid for a file that is damaged, unsafe or for another architecture, and [ErrNoSpace].
func Unpack(ctx context.Context, file string, root *os.File, o Options) (Info, error) {
	if o.Log == nil {
		o.Log = func(string, ...any) {}
	}
	info, err := unpack(ctx, file, inroot.New(root), o)
	switch {
	case err == nil:
		return info, nil
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case isFull(err):
		err = fmt.Errorf("%w (%w); use a larger volume or free space on the storage", ErrNoSpace, err)
	}
	return Info{}, fmt.Errorf("unpack template %s: %w", filepath.Base(file), err)
}

func unpack(ctx context.Context, file string, root inroot.Root, o Options) (Info, error) {
	f, err := os.OpenFile(file, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return Info{}, err
	}
	defer f.Close()
	stat, err := f.Stat()
	if err != nil {
		return Info{}, err
	}
	if !stat.Mode().IsRegular() {
		return Info{}, model.Errorf(model.ErrInvalid, "not a regular file")
	}
	a := archive{f, stat.Size()}
	first, err := a.firstFile(ctx)
	switch {
	case err != nil:
		return Info{}, err
	case ociMember.MatchString(first):
		return unpackImage(ctx, a, root, o)
	case dockerMember.MatchString(first):
		return Info{}, model.Errorf(model.ErrInvalid, "Docker's legacy archive format is not supported; "+
			"convert it with `skopeo copy docker-archive:FILE oci-archive:NEW.tar`")
	}
	r, err := a.open(ctx)
	if err != nil {
		return Info{}, err
	}
	defer r.Close()
	return Info{}, (&extractor{root: root, Options: o}).extract(ctx, r)
}

// The names with which image archives start.
var (
	ociMember    = regexp.MustCompile(`^/(oci-layout|index\.json|manifest\.json|blobs/sha(256|512)/[0-9a-f]+)$`)
	dockerMember = regexp.MustCompile(`^/[0-9a-f]{64}(\.json|\.tar|/(VERSION|json|layer\.tar))$`)
)

// firstFile returns the name of the first entry that is not a directory.
func (a archive) firstFile(ctx context.Context) (string, error) {
	r, err := a.open(ctx)
	if err != nil {
		return "", err
	}
	defer r.Close()
	for entries, n := tar.NewReader(r), 0; ctx.Err() == nil; n++ {
		h, err := entries.Next()
		switch {
		case errors.Is(err, io.EOF):
			return "", model.Errorf(model.ErrInvalid, "the archive contains no files; download or build it again")
		case n == 0 && errors.Is(err, tar.ErrHeader):
			return "", model.Errorf(model.ErrInvalid, "not a container template; use a tar archive, "+
				"uncompressed or compressed with gzip, xz or zstd")
		case err != nil:
			return "", damaged(err)
		case h.Typeflag != tar.TypeDir && h.Typeflag != tar.TypeXGlobalHeader:
			return absolute(h.Name), nil
		}
	}
	return "", ctx.Err()
}

// damagedError is a failure to read the archive, as opposed to one of writing its content.
type damagedError struct{ cause error }

func damaged(cause error) error { return damagedError{cause} }

func (e damagedError) Error() string {
	return fmt.Sprintf("the archive is truncated or damaged (%v); download or build it again", e.cause)
}

func (damagedError) Unwrap() error { return model.ErrInvalid }

func isFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }
