package storage

import (
	"bytes"
	"context"
	"io"
	"strconv"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

type progressKey struct{}

// WithProgress has whatever copies data below ctx tell report how many bytes of how many it has. report is called often, and must be quick.
func WithProgress(ctx context.Context, report func(done, total int64)) context.Context {
	return context.WithValue(ctx, progressKey{}, report)
}

// Progress tells whoever wants to know how far a copy is. A total that is not known is 0.
func Progress(ctx context.Context, done, total int64) {
	if report, ok := ctx.Value(progressKey{}).(func(done, total int64)); ok {
		report(done, total)
	}
}

// WhileAdvancing returns a context that ends when what copies data below it has told of nothing new for so long. So a copy may take as long as it needs. It fails with
// model.ErrUnavailable then. cancel must be called.
func WhileAdvancing(ctx context.Context, patience time.Duration) (below context.Context, cancel func()) {
	above := ctx
	ctx, end := context.WithCancelCause(ctx)
	stall := time.AfterFunc(patience, func() {
		end(model.Errorf(model.ErrUnavailable, "the copy made no progress for %s: check the source and target storage", patience))
	})
	var last atomic.Int64
	below = WithProgress(ctx, func(done, total int64) {
		if last.Swap(done) != done {
			stall.Reset(patience)
		}
		Progress(above, done, total)
	})
	return below, func() {
		stall.Stop()
		end(nil)
	}
}

// ConvertProgress is for `qemu-img convert` of an image with that many bytes: an option, and where its output goes.
func ConvertProgress(ctx context.Context, size int64) (option string, out io.Writer) {
	if ctx.Value(progressKey{}) == nil {
		return "-q", io.Discard
	}
	return "-p", percents{ctx, size}
}

// percents reads "    (12.34/100%)\r", which qemu-img writes at once.
type percents struct {
	ctx  context.Context //nolint:containedctx // of the one program whose output this is
	size int64
}

func (p percents) Write(said []byte) (int, error) {
	last := said[bytes.LastIndexByte(said, '(')+1:]
	number, _, _ := bytes.Cut(last, []byte("/"))
	if percent, err := strconv.ParseFloat(string(number), 64); err == nil && percent >= 0 && percent <= 100 {
		Progress(p.ctx, int64(float64(p.size)*percent/100), p.size)
	}
	return len(said), nil
}

// Counted passes r on and tells how much of total was read.
func Counted(ctx context.Context, r io.Reader, total int64) io.Reader {
	return &counted{ctx: ctx, r: r, total: total}
}

type counted struct {
	ctx         context.Context //nolint:containedctx // of the one copy that reads
	r           io.Reader
	read, total int64
}

func (c *counted) Read(p []byte) (int, error) {
	n, err := c.r.Read(p)
	c.read += int64(n)
	Progress(c.ctx, c.read, c.total)
	return n, err
}

// CountedWriter reports the progress of a stream of unknown length that is written to w.
func CountedWriter(ctx context.Context, w io.Writer) io.Writer {
	return &countedWriter{to: w, report: func(written int64) { Progress(ctx, written, 0) }}
}

type countedWriter struct {
	to      io.Writer
	report  func(written int64)
	written int64
}

func (w *countedWriter) Write(p []byte) (int, error) {
	n, err := w.to.Write(p)
	w.written += int64(n)
	w.report(w.written)
	return n, err
}
