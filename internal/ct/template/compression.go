package template

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"

	"sauh.dev/sauh/internal/host/sys"
)

// bufferSize is the unit of reading and writing.
const bufferSize = 256 << 10

// archive is a template file. It can be read any number of times.
type archive struct {
	file io.ReaderAt
	size int64
}

// open returns the tar stream. That of an uncompressed archive can seek, which lets its reader skip files.
func (a archive) open(ctx context.Context) (io.ReadCloser, error) {
	start := make([]byte, magicSize)
	n, _ := a.file.ReadAt(start, 0) // the next read reports an error
	whole := io.NewSectionReader(a.file, 0, a.size)
	if compressionOf(start[:n]) == "" {
		return seekable{whole}, nil
	}
	return decompress(ctx, whole)
}

type seekable struct{ io.ReadSeeker }

func (seekable) Close() error { return nil }

const magicSize = 6

func compressionOf(start []byte) string {
	switch {
	case bytes.HasPrefix(start, []byte("\x1f\x8b")):
		return "gzip"
	case bytes.HasPrefix(start, []byte("\xfd7zXZ\x00")):
		return "xz"
	case bytes.HasPrefix(start, []byte("\x28\xb5\x2f\xfd")), bytes.HasPrefix(start, []byte("\x50\x2a\x4d\x18")):
		return "zstd" // the second is the skippable frame that pzstd writes first
	}
	return ""
}

// decompress returns the uncompressed content of r. The memory limits are several times what the highest standard
// compression levels need.
func decompress(ctx context.Context, r io.Reader) (io.ReadCloser, error) {
	buffered := bufio.NewReaderSize(r, bufferSize)
	start, _ := buffered.Peek(magicSize) // the next read reports an error
	switch compressionOf(start) {
	case "gzip":
		plain, err := gzip.NewReader(buffered)
		if err != nil {
			return nil, damaged(err)
		}
		return plain, nil
	case "xz":
		return filter(ctx, buffered, "xz-utils", "xz", "--decompress", "--stdout", "--memlimit=512MiB")
	case "zstd":
		return filter(ctx, buffered, "zstd", "zstd", "--decompress", "--stdout", "--memory=512MB")
	}
	return io.NopCloser(buffered), nil
}

func filter(ctx context.Context, r io.Reader, debianPackage string, argv ...string) (io.ReadCloser, error) {
	plain, err := sys.Filter(ctx, r, argv...)
	if errors.Is(err, sys.ErrNoProgram) {
		return nil, fmt.Errorf("%w; run `apt install %s` on this node", err, debianPackage)
	}
	return plain, err
}

// stream ends with its context, and records whether a read has gone past the end.
type stream struct {
	ctx   context.Context
	r     io.Reader
	ended bool
}

func (s *stream) Read(p []byte) (int, error) {
	if err := s.ctx.Err(); err != nil {
		return 0, err
	}
	n, err := s.r.Read(p)
	s.ended = s.ended || n < len(p) && errors.Is(err, io.EOF)
	return n, err
}
