package storage

import (
	"context"
	"os"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

// This file detects progress in work that reports none: programs without output, and kernel writeback.

const (
	// activityInterval is the time between two readings of a counter.
	activityInterval = time.Second
	// minActivityBytes is how many bytes count as progress within one interval. It is more than the keepalives and
	// retries of a client that waits for its server, and a quarter of one qcow2 cluster.
	minActivityBytes = 16 << 10
	// syncStep is how much [SyncFile] writes back between two reports.
	syncStep = 64 << 20
)

// WatchProcess calls [ResetStallTimeout] while a process transfers data, until stop is called. Waiting, polling and
// computing do not count as progress.
func WatchProcess(ctx context.Context, pid int) (stop func()) {
	return watch(ctx, func() (int64, error) { return sys.ProcessIO(pid) })
}

// WatchDevice is WatchProcess for the writes to path, if that is a block device. It sees what the kernel does for a
// process: zeroing, discards, and the writeback when the device is closed.
func WatchDevice(ctx context.Context, path string) (stop func()) {
	if !strings.HasPrefix(path, "/dev/") { // a stat on any other file system may hang
		return func() {}
	}
	return watch(ctx, func() (int64, error) {
		var st syscall.Stat_t
		if err := syscall.Stat(path, &st); err != nil {
			return 0, err
		}
		return sys.DeviceWrites(st.Rdev)
	})
}

func watch(ctx context.Context, counter func() (int64, error)) (stop func()) {
	if ctx.Value(stallResetKey{}) == nil {
		return func() {}
	}
	stopped, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		tick := time.NewTicker(activityInterval)
		defer tick.Stop()
		for last := int64(0); ; {
			select {
			case <-stopped:
				return
			case <-tick.C:
			}
			if now, err := counter(); err == nil {
				if now-last >= minActivityBytes {
					ResetStallTimeout(ctx)
				}
				last = now
			}
		}
	}()
	return func() { close(stopped); <-ended }
}

// WatchHealth calls [ResetStallTimeout] each time that probe succeeds, until stop is called. Use it for a command that
// shows no progress, and whose work the kernel completes even if the command is killed.
func WatchHealth(ctx context.Context, probe func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	go func() { // not waited for, because the probe may hang with the storage
		for pause := activityInterval; wait.Sleep(ctx, pause); pause = min(2*pause, StallTimeout/6) {
			if probe(ctx) == nil && ctx.Err() == nil {
				ResetStallTimeout(ctx)
			}
		}
	}()
	return cancel
}

// SyncFile makes the content of a file or a block device durable, and calls [ResetStallTimeout] meanwhile, because the
// page cache can hold many minutes of writes. It blocks while the storage hangs; see [CallOrAbandon].
func SyncFile(ctx context.Context, path string) error {
	f, err := sys.OpenDisk(ctx, path, os.O_RDONLY)
	if err != nil {
		return err
	}
	defer f.Close()
	size, err := f.Seek(0, unix.SEEK_END)
	if err != nil {
		return err
	}
	for at := int64(0); at < size; at += syncStep {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err := unix.SyncFileRange(int(f.Fd()), at, syncStep, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT); err != nil {
			return &os.PathError{Op: "sync", Path: path, Err: err}
		}
		ResetStallTimeout(ctx)
	}
	return f.Sync()
}
