package archive

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/bzip2"
	stdgzip "compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"

	"github.com/klauspost/pgzip"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// The values of backup.WriteOptions.Compression.
const (
	zstd = "zstd"
	gzip = "gzip"
	lzo  = "lzo"
)

// bufferSize is the unit of reading and writing. It is also the largest pipe that needs no privileges.
const bufferSize = 1 << 20

// compress passes what produce writes to out. Compression runs concurrently with produce.
func compress(
	ctx context.Context, out io.Writer, compression string, threads int, produce func(io.Writer) error,
) error {
	// The default leaves at least half of the CPUs to the guests.
	const maxDefaultThreads = 4
	threads = min(cmp.Or(threads, min(maxDefaultThreads, runtime.NumCPU()/2)), runtime.NumCPU())
	threads = max(1, threads)
	switch compression {
	case zstd:
		return compressWith(ctx, out, produce, "zstd", "-1", "--check", fmt.Sprintf("-T%d", threads), "--stdout")
	case lzo:
		return compressWith(ctx, out, produce, "lzop", "--stdout")
	case gzip:
		w := pgzip.NewWriter(out)
		if err := w.SetConcurrency(bufferSize, threads); err != nil {
			return err
		}
		err := buffer(w, produce)
		return cmp.Or(err, w.Close())
	}
	return buffer(out, produce)
}

func buffer(out io.Writer, produce func(io.Writer) error) error {
	w := bufio.NewWriterSize(out, bufferSize/4)
	if err := produce(w); err != nil {
		return err
	}
	return w.Flush()
}

// compressWith runs a program between produce and out.
func compressWith(ctx context.Context, out io.Writer, produce func(io.Writer) error, argv ...string) error {
	childStdin, input, err := os.Pipe()
	if err != nil {
		return err
	}
	defer input.Close()
	if raw, err := input.SyscallConn(); err == nil {
		// A smaller pipe only costs more context switches.
		_ = raw.Control(func(fd uintptr) { _, _ = unix.FcntlInt(fd, unix.F_SETPIPE_SZ, bufferSize) })
	}
	compressed, err := filter(ctx, childStdin, argv...)
	childStdin.Close()
	if err != nil {
		return err
	}
	copied := make(chan error, 1)
	go func() {
		_, err := io.CopyBuffer(out, compressed, make([]byte, bufferSize))
		compressed.Close() // after an error, this makes the writes of produce fail
		copied <- err
	}()
	err = buffer(input, produce)
	input.Close()
	copyErr := <-copied
	if errors.Is(err, unix.EPIPE) {
		return cmp.Or(copyErr, err)
	}
	return cmp.Or(err, copyErr)
}

// filter pipes r through a program. If that is missing, the error suggests the Debian package of the same name.
func filter(ctx context.Context, r io.Reader, argv ...string) (io.ReadCloser, error) {
	output, err := sys.Filter(ctx, r, argv...)
	if errors.Is(err, sys.ErrNoProgram) {
		return nil, fmt.Errorf("%w; run `apt install %s` on this node", err, argv[0])
	}
	return output, err
}

// plainReader is the uncompressed content of an archive.
type plainReader struct {
	io.ReadCloser
	// hasChecksum reports whether the compression format has a checksum.
	hasChecksum bool
	// err is the decompressor's error. It takes precedence over the consumer's error, which it has caused.
	err error
}

// decompress detects the format from the content, because a user may have changed the name.
func decompress(ctx context.Context, file io.Reader) (*plainReader, error) {
	const longestMagic = 9
	r := bufio.NewReaderSize(file, bufferSize/4)
	start, err := r.Peek(longestMagic)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	has := func(magic string) bool { return bytes.HasPrefix(start, []byte(magic)) }
	plain := &plainReader{hasChecksum: true}
	switch {
	case has("\x28\xb5\x2f\xfd"), has("\x50\x2a\x4d\x18"): // the second is the skippable frame that pzstd writes first
		plain.ReadCloser, err = filter(ctx, r, "zstd", "--decompress", "--stdout", "--memory=128MB")
		return plain, err
	case has("\x89LZO\x00\r\n\x1a\n"):
		plain.ReadCloser, err = filter(ctx, r, "lzop", "--decompress", "--stdout")
		return plain, err
	case has("\x1f\x8b"):
		if plain.ReadCloser, err = stdgzip.NewReader(r); err != nil {
			return nil, undecodable(err)
		}
	case has("BZh"):
		plain.ReadCloser = io.NopCloser(bzip2.NewReader(r))
	default:
		plain.ReadCloser, plain.hasChecksum = io.NopCloser(r), false
	}
	return plain, nil
}

func (r *plainReader) Read(p []byte) (int, error) {
	n, err := r.ReadCloser.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		r.err = undecodable(err)
		return n, r.err
	}
	return n, err
}

func undecodable(err error) error {
	var exit interface{ ExitCode() int }
	switch {
	case errors.As(err, &exit) && exit.ExitCode() < 0: // killed, perhaps for lack of memory
		return err
	case errors.Is(err, io.ErrUnexpectedEOF):
		return model.Errorf(backup.ErrCorrupt, "it is truncated")
	}
	return model.Errorf(backup.ErrCorrupt, "it cannot be decompressed (%v)", err)
}
