package storage

import (
	"context"
	"io"
	"time"

	"sauh.dev/sauh/internal/host/wait"
)

// burstWindow is both the lag that a rate-limited writer may catch up on and the duration of one chunk.
const burstWindow = 100 * time.Millisecond

// RateLimited returns a writer that passes at most limit bytes per second to w, even after a pause; 0 means unlimited.
// A waiting Write returns as soon as ctx is done.
func RateLimited(ctx context.Context, w io.Writer, limit int64) io.Writer {
	if limit <= 0 {
		return w
	}
	return &rateLimitedWriter{ctx: ctx, to: w, limit: limit, due: time.Now()}
}

type rateLimitedWriter struct {
	ctx   context.Context //nolint:containedctx // io.Writer takes no context
	to    io.Writer
	limit int64
	due   time.Time // when the bytes written so far would have been sent at the limit
}

func (p *rateLimitedWriter) Write(b []byte) (written int, err error) {
	chunkSize := int(max(1, p.limit/int64(time.Second/burstWindow)))
	for written < len(b) {
		n, err := p.to.Write(b[written:min(len(b), written+chunkSize)])
		written += n
		if err != nil {
			return written, err
		}
		if latest := time.Now().Add(-burstWindow); p.due.Before(latest) {
			p.due = latest
		}
		p.due = p.due.Add(time.Duration(float64(n) / float64(p.limit) * float64(time.Second)))
		if err := p.wait(); err != nil {
			return written, err
		}
	}
	return written, nil
}

func (p *rateLimitedWriter) wait() error {
	if pause := time.Until(p.due); pause > 0 {
		wait.Sleep(p.ctx, pause)
	}
	return p.ctx.Err()
}
