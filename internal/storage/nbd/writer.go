package nbd

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
)

const (
	// writesInFlight hides the latency of a network storage, and bounds a Writer's buffers to as many MiB.
	writesInFlight = 8
	// flushEvery is the data between two flushes. At most twice as much is in the page cache, which bounds the time
	// that Close takes.
	flushEvery = 64 << 20
)

// Writer fills a new image. It writes and flushes in the background, so that the caller produces the next data
// meanwhile. It is not safe for concurrent use, except for Abort.
type Writer struct {
	conn *Pipeline
	wait func() error // for the server
	// buffers has the buffers that no write uses, and flushing a token during a flush.
	buffers   chan []byte
	flushing  chan struct{}
	unflushed int
	requests  sync.WaitGroup
	failure   atomic.Pointer[error] // the first one
}

// OpenWriter opens an image as [OpenImage] does. It needs no check of QEMU's version either, because it neither zeroes
// nor discards.
func OpenWriter(ctx context.Context, path, format string) (*Writer, error) {
	var conn *Pipeline
	wait, err := startServer(ctx, path, format, "--discard=ignore", func(c *net.UnixConn) (err error) {
		conn, err = openPipeline(ctx, c, "")
		return err
	})
	if err != nil {
		return nil, err
	}
	w := &Writer{conn: conn, wait: wait, buffers: make(chan []byte, writesInFlight), flushing: make(chan struct{}, 1)}
	for range writesInFlight {
		w.buffers <- nil
	}
	return w, nil
}

// Size returns the size of the image in bytes.
func (w *Writer) Size() int64 { return w.conn.Size() }

// Write queues a copy of p, at most MaxRequest, for offset. Writes complete in any order, so they must not overlap. The
// error is that of an earlier write or flush.
func (w *Writer) Write(p []byte, offset int64) error {
	if err := w.err(); err != nil {
		return err
	}
	data := append(<-w.buffers, p...)
	w.requests.Go(func() {
		w.record(w.conn.Write(data, offset))
		w.buffers <- data[:0]
	})
	if w.unflushed += len(p); w.unflushed >= flushEvery {
		w.unflushed = 0
		w.flushing <- struct{}{}
		w.requests.Go(func() {
			w.record(w.conn.Flush()) // the kernel reports a failed writeback only once
			<-w.flushing
		})
	}
	return nil
}

func (w *Writer) record(err error) {
	if err != nil {
		w.failure.CompareAndSwap(nil, &err)
	}
}

func (w *Writer) err() error {
	if err := w.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// Abort makes all requests fail. It may be called from another goroutine, and does not replace Close.
func (w *Writer) Abort() { w.conn.Close() }

// Close returns when the image is closed. Without an error, all writes are durable.
func (w *Writer) Close() error {
	w.requests.Wait()
	if w.err() == nil {
		w.record(w.conn.Flush())
	}
	w.conn.Close()
	violation, exit := w.conn.Wait(), w.wait()
	if exit != nil && w.err() != nil {
		return fmt.Errorf("%w: qemu-nbd: %w", w.err(), exit)
	}
	return cmp.Or(violation, w.err(), exit)
}
