package capture

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

const (
	// A guest that writes less than minWriteOut bytes in writeOutTimeout is not writing out its dirty pages. It is
	// more than the logs of an idle guest, and less than the random writes of one hard disk.
	minWriteOut     = 16 << 20
	writeOutTimeout = time.Minute
	writeOutPoll    = 5 * time.Second
	// maxWriteOut ends the wait for a guest whose ordinary writes continue while its freeze hangs. It is the limit of
	// Proxmox VE.
	maxWriteOut = time.Hour
)

// WithWritebackTimeout returns a context for a sync or a freeze of a guest's file systems, whose duration grows with
// the guest's dirty pages. It ends when written, the number of bytes that the guest has written to its disks, stops
// growing. cancel must be called.
func WithWritebackTimeout(
	ctx context.Context, written func(context.Context) int64,
) (derived context.Context, cancel context.CancelFunc) {
	ctx, expire := context.WithTimeout(ctx, maxWriteOut)
	ctx, end := context.WithCancelCause(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		tick := time.NewTicker(writeOutPoll)
		defer tick.Stop()
		for before, since := int64(0), time.Now(); time.Since(since) < writeOutTimeout; {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
			}
			poll, stop := context.WithTimeout(ctx, writeOutPoll)
			if now := written(poll); now-before >= minWriteOut {
				before, since = now, time.Now()
				storage.ResetStallTimeout(ctx)
			}
			stop()
		}
		end(model.Errorf(model.ErrUnavailable, "the guest has written almost nothing for %s", writeOutTimeout))
	}()
	return ctx, func() {
		expire()
		<-done
	}
}
