// Package template unpacks container templates: tar archives of a root file system, and OCI image archives.
//
// Invariant: an archive is untrusted. No entry, symbolic link or hard link changes anything outside the target
// directory, and no device node is created unless [Options] ask for it. Start reading at [Unpack].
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
	"sauh.dev/sauh/internal/ct/untar"
)

// ErrNoSpace means that the target file system is full.
var ErrNoSpace = errors.New("the container's volume or its storage is full")

// Options adjust [Unpack].
type Options struct {
	// IgnoreErrors logs and skips entries that cannot be created. A damaged archive and a full disk are still errors.
	IgnoreErrors bool
	// Log receives progress and warnings. It may be nil.
	Log func(format string, args ...any)
	// Devices creates device nodes, which are otherwise skipped. They are never opened.
	Devices bool
	// Skip selects entries to leave out, by their absolute path. It may be nil.
	Skip func(name string) bool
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
// capabilities, ACLs, user attributes and holes are preserved. After an error, root is incomplete.
//
// Errors: model.ErrInvalid for a file that is damaged, unsafe or for another architecture, and [ErrNoSpace].
func Unpack(ctx context.Context, file string, root *os.File, o Options) (Info, error) {
	info, err := unpack(ctx, file, inroot.New(root), o.withDefaults())
	if err != nil {
		return Info{}, fmt.Errorf("unpack template %s: %w", filepath.Base(file), explain(ctx, err))
	}
	return info, nil
}

// Extract is [Unpack] for an uncompressed tar stream, which it reads to its end. A failure to read the stream is a
// [DamagedError].
func Extract(ctx context.Context, r io.Reader, root *os.File, o Options) error {
	return explain(ctx, (&extractor{root: inroot.New(root), Options: o.withDefaults()}).extract(ctx, r))
}

func (o Options) withDefaults() Options {
	if o.Log == nil {
		o.Log = func(string, ...any) {}
	}
	return o
}

func explain(ctx context.Context, err error) error {
	switch {
	case err != nil && ctx.Err() != nil:
		return context.Cause(ctx)
	case isFull(err):
		return fmt.Errorf("%w (%w); use a larger volume or free space on the storage", ErrNoSpace, err)
	}
	return err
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

// IsOCI reports whether a file is an OCI image archive. It is false for one that cannot be read.
func IsOCI(ctx context.Context, file string) bool {
	f, err := os.OpenFile(file, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	stat, err := f.Stat()
	if err != nil || !stat.Mode().IsRegular() {
		return false
	}
	first, err := archive{f, stat.Size()}.firstFile(ctx)
	return err == nil && ociMember.MatchString(first)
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
	for entries, n := untar.NewReader(r), 0; ctx.Err() == nil; n++ {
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

// DamagedError is a failure to read the archive, as opposed to one of writing its content.
type DamagedError struct{ Cause error }

func damaged(cause error) error { return DamagedError{cause} }

func (e DamagedError) Error() string {
	return fmt.Sprintf("the archive is truncated or damaged (%v); download or build it again", e.Cause)
}

func (DamagedError) Unwrap() error { return model.ErrInvalid }

func isFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }
