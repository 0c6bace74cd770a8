package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

type progressKey struct{}

// WithProgress makes copies under ctx pass their byte counts to report, which is called often and must be quick.
func WithProgress(ctx context.Context, report func(done, total int64)) context.Context {
	return context.WithValue(ctx, progressKey{}, report)
}

// Progress reports the progress of a copy to the callback in ctx, if any. An unknown total is 0.
func Progress(ctx context.Context, done, total int64) {
	if report, ok := ctx.Value(progressKey{}).(func(done, total int64)); ok {
		report(done, total)
	}
}

type phaseKey struct{}

// WithPhases passes the phases of the work below ctx to report.
func WithPhases(ctx context.Context, report func(phase string)) context.Context {
	return context.WithValue(ctx, phaseKey{}, report)
}

// Phase begins a step of long work, and counts as progress. phase is one of the model.Phase constants. The byte counts
// of the following calls of [Progress] belong to that step.
func Phase(ctx context.Context, phase string) {
	if report, ok := ctx.Value(phaseKey{}).(func(string)); ok {
		report(phase)
	}
	ResetStallTimeout(ctx)
}

type stallResetKey struct{}

// ResetStallTimeout reports progress that has no byte count, such as a deleted snapshot. It restarts the timer of every
// [WithStallTimeout] that ctx derives from. It does not change the progress that a task displays.
func ResetStallTimeout(ctx context.Context) {
	if restart, ok := ctx.Value(stallResetKey{}).(func()); ok {
		restart()
	}
}

// WithStallResetHook returns a context under which each call of [ResetStallTimeout] also calls report, which must be
// quick.
func WithStallResetHook(ctx context.Context, report func()) context.Context {
	return context.WithValue(ctx, stallResetKey{}, func() {
		report()
		ResetStallTimeout(ctx)
	})
}

// StallTimeout is the usual timeout for [WithStallTimeout]. It outlasts a failed OSD or the failover of an NFS server.
const StallTimeout = 3 * time.Minute

// WithStallTimeout returns a context that is cancelled, with the cause model.ErrUnavailable, when timeout passes
// without a call of [ResetStallTimeout] or a new byte count from [Progress]. It is the only time limit for work that
// grows with the size of the data. The caller must call cancel.
func WithStallTimeout(ctx context.Context, timeout time.Duration) (child context.Context, cancel func()) {
	parent := ctx
	ctx, end := context.WithCancelCause(ctx)
	stall := time.AfterFunc(timeout, func() {
		end(model.Errorf(model.ErrUnavailable, "the operation made no progress for %s: check the storages that it uses",
			timeout))
	})
	ctx = WithStallResetHook(ctx, func() { stall.Reset(timeout) })
	var last atomic.Int64
	child = WithProgress(ctx, func(done, total int64) {
		if last.Swap(done) != done {
			ResetStallTimeout(ctx)
		}
		Progress(parent, done, total)
	})
	return child, func() {
		stall.Stop()
		end(nil)
	}
}

// RunWithStallTimeout runs f under [WithStallTimeout] with [StallTimeout]. If f fails because of a stall, the error
// says so.
func RunWithStallTimeout(ctx context.Context, f func(context.Context) error) error {
	stallCtx, cancel := WithStallTimeout(ctx, StallTimeout)
	defer cancel()
	err := f(stallCtx)
	if stall := context.Cause(stallCtx); err != nil && stall != nil && ctx.Err() == nil && !errors.Is(err, stall) {
		return fmt.Errorf("%w (%w)", stall, err)
	}
	return err
}

// ConvertProgress returns the progress option and the stdout writer for `qemu-img convert` of an image of size bytes.
func ConvertProgress(ctx context.Context, size int64) (option string, out io.Writer) {
	if ctx.Value(progressKey{}) == nil {
		return "-q", io.Discard
	}
	return "-p", percentWriter{ctx, size}
}

// percentWriter parses " (12.34/100%)\r", which qemu-img prints in a single write.
type percentWriter struct {
	ctx  context.Context //nolint:containedctx // belongs to a single command
	size int64
}

func (p percentWriter) Write(output []byte) (int, error) {
	last := output[bytes.LastIndexByte(output, '(')+1:]
	number, _, _ := bytes.Cut(last, []byte("/"))
	if percent, err := strconv.ParseFloat(string(number), 64); err == nil && percent >= 0 && percent <= 100 {
		Progress(p.ctx, int64(float64(p.size)*percent/100), p.size)
	}
	return len(output), nil
}

// ProgressReader wraps r and reports the bytes read, out of total, with [Progress].
func ProgressReader(ctx context.Context, r io.Reader, total int64) io.Reader {
	return &progressReader{ctx: ctx, r: r, total: total}
}

type progressReader struct {
	ctx         context.Context //nolint:containedctx // belongs to a single copy
	r           io.Reader
	read, total int64
}

func (c *progressReader) Read(p []byte) (int, error) {
	n, err := c.r.Read(p)
	c.read += int64(n)
	Progress(c.ctx, c.read, c.total)
	return n, err
}

// ProgressWriter reports the progress of a stream that is written to w. The total is unknown unless the producer of the
// stream calls [ExpectBytes], for which the producer must get this writer itself, and not a wrapper.
func ProgressWriter(ctx context.Context, w io.Writer) io.Writer {
	return &progressWriter{to: w, report: func(done, total int64) { Progress(ctx, done, total) }}
}

// ExpectBytes announces that about n more bytes will be written to w or skipped. If there are more, the total grows
// with them. A producer that may have overestimated ends with an n of 0. ExpectBytes does nothing unless w is a
// [ProgressWriter].
func ExpectBytes(w io.Writer, n int64) {
	if c, ok := w.(*progressWriter); ok {
		c.total, c.hasTotal = c.done+n, true
		c.add(0)
	}
}

// CountSkippedBytes counts n bytes that were announced with [ExpectBytes] but need not be written, such as zeroes.
func CountSkippedBytes(w io.Writer, n int64) {
	if c, ok := w.(*progressWriter); ok {
		c.add(n)
	}
}

type progressWriter struct {
	to          io.Writer
	report      func(done, total int64)
	done, total int64
	hasTotal    bool
}

func (w *progressWriter) Write(p []byte) (int, error) {
	n, err := w.to.Write(p)
	w.add(int64(n))
	return n, err
}

func (w *progressWriter) add(n int64) {
	if w.done += n; w.hasTotal {
		w.total = max(w.total, w.done)
	}
	w.report(w.done, w.total)
}
