package capture

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/protocol/dirty"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/host/sys"
)

// watchInterval is the time between two checks of a live capture.
const watchInterval = 250 * time.Millisecond

var errReaderStalled = errors.New("the process that reads the disks stopped responding and was disconnected, " +
	"so that the guest can continue; check the node's load and retry")

// Live is a point-in-time view of a running guest's disks. A watcher ends it early if the scratch space runs out or a
// stalled reader blocks QEMU.
type Live struct {
	view  *dirty.View
	space *Space
	files []*os.File

	stop    context.CancelFunc
	watcher sync.WaitGroup
	// abortErr is why the watcher ended the view. It is read after the watcher has returned.
	abortErr error
}

// Watch takes over a view whose scratch images are in space. The caller must call End afterwards.
func Watch(ctx context.Context, view *dirty.View, space *Space) *Live {
	l := &Live{view: view, space: space}
	ctx, l.stop = context.WithCancel(context.WithoutCancel(ctx))
	l.watcher.Go(func() {
		tick := time.NewTicker(watchInterval)
		defer tick.Stop()
		for l.abortErr == nil {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
			}
			if l.abortErr = space.Check(ctx); view.Blocked(ctx) {
				l.abortErr = errReaderStalled
			}
		}
		_ = view.End(context.WithoutCancel(ctx), false) // Live.End repeats this, and reports the error
	})
	return l
}

// Export returns a disk of the view, with a socket that End closes.
func (l *Live) Export(i int, device string) (backup.Disk, backup.Export, error) {
	e := l.view.Exports[i]
	socket, err := e.Conn.File()
	if err != nil {
		return backup.Disk{}, backup.Export{}, fmt.Errorf("export %s: %w", device, err)
	}
	l.files = append(l.files, socket)
	return backup.Disk{Device: device, Size: e.Size, Mark: e.Mark},
		backup.Export{Socket: socket, Name: e.Name, Bitmap: e.Bitmap, Base: e.Base, Discard: e.Discards}, nil
}

// Explain returns the reason why reading failed with err, or err if the capture is not the reason. Nothing can be read
// afterwards.
func (l *Live) Explain(ctx context.Context, err error) error {
	if err == nil || ctx.Err() != nil {
		return err
	}
	l.stop()
	l.watcher.Wait()
	if l.abortErr != nil {
		return l.abortErr
	}
	if i, device := l.view.Broken(ctx); device != "" {
		return l.space.explain(ctx, i, device)
	}
	return err
}

// End ends the capture; see dirty.View.End.
func (l *Live) End(ctx context.Context, stored bool) error {
	l.view.Disconnect()
	l.stop()
	l.watcher.Wait()
	sys.CloseAll(l.files)
	return l.view.End(ctx, stored && l.abortErr == nil)
}
