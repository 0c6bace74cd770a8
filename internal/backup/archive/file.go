package archive

import (
	"context"
	"errors"
	"hash/crc32"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/storage"
)

// cacheWindow is how much of an archive passes through the page cache before it is dropped from it. Without a limit, a
// backup would displace the guests' data, and its last flush could take minutes.
const cacheWindow = 32 << 20

func (c *checksum) add(p []byte) {
	c.Size += int64(len(p))
	c.CRC32C = crc32.Update(c.CRC32C, crc32.MakeTable(crc32.Castagnoli), p) // the table is built once
}

func dropCache(f *os.File, length int64) {
	_ = unix.Fadvise(int(f.Fd()), 0, length, unix.FADV_DONTNEED) // only a hint
}

// fileWriter writes an archive's file, and flushes one window while it fills the next. Call finish in any case.
type fileWriter struct {
	dir  *directory
	file *os.File
	sum  checksum
	// err is the first write error. It takes precedence over the compressor's error, which it has caused.
	err      error
	flushed  int64      // the size at the start of the latest flush
	flushing chan error // nil unless a flush is outstanding
}

func (w *fileWriter) Write(p []byte) (int, error) {
	if w.err != nil {
		return 0, w.err
	}
	n, err := w.file.Write(p)
	w.sum.add(p[:n])
	w.err = w.dir.explain(err)
	if w.sum.Size-w.flushed >= cacheWindow {
		w.wait()
		w.flush()
	}
	return n, w.err
}

func (w *fileWriter) flush() {
	if w.err != nil {
		return
	}
	size, done := w.sum.Size, make(chan error, 1)
	w.flushed, w.flushing = size, done
	go func() {
		err := w.file.Sync()
		dropCache(w.file, size)
		done <- err
	}()
}

func (w *fileWriter) wait() {
	if w.flushing == nil {
		return
	}
	if err := <-w.flushing; w.err == nil {
		w.err = w.dir.explain(err)
	}
	w.flushing = nil
}

// finish returns the first failure. If keep is set, it makes the file durable.
func (w *fileWriter) finish(keep bool) error {
	w.wait()
	if keep {
		w.flush()
		w.wait()
	}
	return w.err
}

// fileReader reads an archive's file.
type fileReader struct {
	ctx     context.Context //nolint:containedctx // io.Reader has no place for it
	dir     *directory
	file    *os.File
	total   int64 // for reports of progress; 0 for none
	sum     checksum
	dropped int64
	// err is an I/O error, which does not mean that the archive is corrupt. It takes precedence over the decoder's
	// error, which it has caused.
	err error
}

func (r *fileReader) Read(p []byte) (int, error) {
	if r.ctx.Err() != nil {
		return 0, context.Cause(r.ctx)
	}
	n, err := r.file.Read(p)
	r.sum.add(p[:n])
	if r.total > 0 {
		storage.Progress(r.ctx, r.sum.Size, r.total)
	} else {
		storage.ResetStallTimeout(r.ctx) // the consumer reports no progress during a long run of zeroes
	}
	if r.sum.Size-r.dropped >= cacheWindow {
		r.dropped = r.sum.Size
		dropCache(r.file, r.dropped)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		r.err = r.dir.explain(err)
		return n, r.err
	}
	return n, err
}
