package fetch

import (
	"compress/bzip2"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// Compressions lists what [Decompress] supports: Proxmox VE's formats, and xz.
func Compressions() []string { return []string{"gz", "lzo", "zst", "bz2", "xz"} }

// Decompress returns the content of a compressed file, or r itself if compression is "". It ends with io.EOF only
// after r has, so a checksum that r verifies at its end still counts. Close can wait for a Read of r to return.
func Decompress(ctx context.Context, r io.Reader, compression string) (io.ReadCloser, error) {
	d := &decompressingReader{source: &stickyErrReader{r: r}, compression: compression}
	var err error
	switch compression {
	case "":
		return io.NopCloser(r), nil
	case "gz":
		if d.ReadCloser, err = gzip.NewReader(d.source); err != nil {
			return nil, d.explain(err)
		}
	case "bz2":
		d.ReadCloser = io.NopCloser(bzip2.NewReader(d.source))
	// The memory limits are several times what the highest standard compression levels need.
	case "xz":
		d.ReadCloser, err = filter(ctx, d.source, "xz-utils", "xz", "--format=xz", "--memlimit=512MiB")
	case "zst":
		d.ReadCloser, err = filter(ctx, d.source, "zstd", "zstd", "--memory=512MB")
	case "lzo":
		d.ReadCloser, err = filter(ctx, d.source, "lzop", "lzop")
	default:
		err = model.Invalidf("compression", "unknown format %q: use one of %s", compression,
			strings.Join(Compressions(), ", "))
	}
	if err != nil {
		return nil, err
	}
	return d, nil
}

func filter(ctx context.Context, r io.Reader, debianPackage string, argv ...string) (io.ReadCloser, error) {
	plain, err := sys.Filter(ctx, r, append(argv, "--decompress", "--stdout")...)
	if errors.Is(err, sys.ErrNoProgram) {
		return nil, fmt.Errorf("%w; run `apt install %s` on this node", err, debianPackage)
	}
	return plain, err
}

type decompressingReader struct {
	io.ReadCloser
	source      *stickyErrReader
	compression string
}

func (d *decompressingReader) Read(p []byte) (int, error) {
	n, err := d.ReadCloser.Read(p)
	if errors.Is(err, io.EOF) {
		if _, err = io.Copy(io.Discard, d.source); err == nil {
			return n, io.EOF
		}
	}
	if err != nil {
		err = d.explain(err)
	}
	return n, err
}

// explain prefers the error of the source, which the decompressor sees only as a truncated file.
func (d *decompressingReader) explain(err error) error {
	if d.source.err != nil && !errors.Is(d.source.err, io.EOF) {
		return d.source.err
	}
	return model.Invalidf("compression", "the file is damaged, or is not compressed with %s: %v", d.compression, err)
}

// stickyErrReader keeps the first error of a reader, and repeats it.
type stickyErrReader struct {
	r   io.Reader
	err error
}

func (r *stickyErrReader) Read(p []byte) (n int, _ error) {
	if r.err == nil {
		n, r.err = r.r.Read(p)
	}
	return n, r.err
}
