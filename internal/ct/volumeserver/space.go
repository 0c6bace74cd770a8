package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/reflink"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

// The kernel writes a direct volume itself, so the server cannot hold a write that finds the storage full. It watches
// the storage's free space instead, and freezes the volume's file system while there is still enough to flush it.

const (
	// Reserve is the free space, in bytes, below which a direct volume stays frozen. It covers what other programs
	// write during the flush.
	Reserve = 1 << 30
	// A container that shuts down may use all but lastReserve, for shutdownTime.
	lastReserve, shutdownTime = Reserve / 8, 5 * time.Minute
	// thawMargin keeps a volume from being thawed and frozen in quick succession.
	thawMargin = 64 << 20
	// maxFillRate, in bytes per second, sets the interval between two checks: they must notice the fastest writer.
	maxFillRate              = 8 << 30
	minInterval, maxInterval = 20 * time.Millisecond, time.Second
	// commandSlowdown multiplies the intervals if each check runs a program.
	commandSlowdown = 5
	// unknown is the free space of a storage that has failed. It counts as having enough.
	unknown = 1 << 62
	// copyOnWriteFactor is the most space that one byte of dirty page cache can take: XFS allocates 32 blocks when one
	// that is shared with a snapshot is overwritten. ZFS and thin pools have smaller units by default.
	copyOnWriteFactor = 32

	// FreezeIoctl and ThawIoctl are FIFREEZE and FITHAW of linux/fs.h.
	FreezeIoctl, ThawIoctl = 0xc0045877, 0xc0045878
)

// Direct describes a direct volume, which the kernel accesses itself.
type Direct struct {
	// Root is a path of the mounted file system's root directory, valid until [Watch] returns.
	Root string
	// Loop is the mounted device. It is "" for a subvolume, which a full pool cannot damage, and is only locked.
	Loop string
	// OnDevice means that Loop is the volume itself. The server then holds its image lock.
	OnDevice bool
	// Image is the image file if it is on XFS, and otherwise "".
	Image string
	Gauge storage.Gauge
	// Cgroup is the directory of the container's cgroup, to which its page cache is charged.
	Cgroup string
	// FreezeLock is a file on which the server holds a shared flock while it has the volume frozen. Others who freeze
	// the volume take it exclusively.
	FreezeLock string
}

// Watch makes the server protect a direct volume from a full storage. The file system stays mounted until [Remove], or
// until the server exits.
func Watch(ctx context.Context, socket string, v Volume, d Direct) error {
	return send(ctx, socket, request{Volume: v, Watch: &d}, nil)
}

// UseReserve lets a direct volume use most of [Reserve] for some minutes, so that its container can shut down.
func UseReserve(ctx context.Context, socket string, v Volume) error {
	return send(ctx, socket, request{Volume: v, UseReserve: true}, nil)
}

// Frozen reports whether the server has frozen a direct volume. If it was killed since, the caller must thaw it.
func (v Volume) Frozen() bool {
	_, err := os.Stat(v.frozenMarker())
	return err == nil
}

func (v Volume) frozenMarker() string { return v.Status + ".frozen" }

// Free returns the free space that the server has last measured for a direct volume, in bytes. If there is no
// measurement, it is larger than any storage.
func (v Volume) Free() int64 {
	free, err := strconv.ParseInt(strings.TrimSpace(readText(v.freeFile())), 10, 64)
	if err != nil {
		return unknown
	}
	return free
}

func (v Volume) freeFile() string { return v.Status + ".free" }

// directVolume is a volume that the server watches.
type directVolume struct {
	Volume
	Direct
	root  *os.File
	held  heldRequests
	bases bases
	// extentLimit is the number of extents above which the bases are dropped.
	extentLimit atomic.Int64
	// shutdown is the time of the last [UseReserve], or nil.
	shutdown atomic.Pointer[time.Time]
	// otherDirty is the part of the container's dirty page cache that the last flush has left, in bytes. It belongs to
	// other file systems.
	otherDirty int64
	cancel     context.CancelFunc
	// ended is closed when the file system is thawed and released.
	ended chan struct{}
}

func watch(v Volume, d Direct) (*directVolume, error) {
	root, err := os.Open(d.Root)
	if err != nil {
		return nil, err
	}
	locked, err := d.lock()
	if err != nil {
		return nil, errors.Join(err, root.Close())
	}
	ctx, cancel := context.WithCancel(context.Background())
	w := &directVolume{
		Volume: v, Direct: d, root: root, held: heldRequests{path: v.Status}, cancel: cancel,
		ended: make(chan struct{}),
	}
	go func() {
		defer close(w.ended)
		defer locked.Close()
		defer root.Close()
		defer w.bases.drop()
		for d.Loop != "" && wait.Sleep(ctx, w.check(ctx)) {
		}
		<-ctx.Done()
	}()
	return w, nil
}

// lock takes the image lock of a volume that has no loop device to hold it. Otherwise the file is nil.
func (d Direct) lock() (*os.File, error) {
	path, subvolume := d.Loop, d.Loop == ""
	if subvolume {
		path = d.Root
	} else if !d.OnDevice {
		return nil, nil
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	// Containers can share a subvolume.
	if err := storage.LockAsWriter(f); err != nil && (!subvolume || !errors.Is(err, storage.ErrInUse)) {
		return nil, errors.Join(fmt.Errorf("lock %s: %w", path, err), f.Close())
	}
	return f, nil
}

func (w *directVolume) keep(c Clone) error {
	w.extentLimit.Store(int64(min(reflink.Extents(w.Image)+maxNewExtents, maxExtents)))
	return w.bases.keep(c)
}

func (w *directVolume) reserve() int64 {
	if since := w.shutdown.Load(); since != nil && time.Since(*since) < shutdownTime {
		return lastReserve
	}
	return Reserve
}

func (w *directVolume) stop() {
	w.cancel()
	<-w.ended
}

// check flushes the volume if its dirty pages might not fit otherwise, and returns the time until the next check.
func (w *directVolume) check(ctx context.Context) time.Duration {
	free := w.free(ctx)
	if w.Image != "" && (free < 2*Reserve || int64(reflink.Extents(w.Image)) > w.extentLimit.Load()) {
		w.bases.drop()
	}
	headroom := free - w.reserve() - w.unwritten()
	if headroom < 0 {
		_ = w.freeze(ctx) // it fails if a backup or a snapshot has the volume frozen, and is repeated
	}
	milliseconds := min(headroom/(maxFillRate/1000), maxInterval.Milliseconds())
	interval := max(time.Duration(milliseconds)*time.Millisecond, minInterval)
	if w.Gauge.Dir == "" {
		return commandSlowdown * interval
	}
	return interval
}

// free measures the storage's available bytes, and records them for [Volume.Free].
func (w *directVolume) free(ctx context.Context) int64 {
	free, err := w.Gauge.Free(ctx)
	if err != nil {
		free = unknown
	}
	// With a fixed length, a reader never finds the file empty.
	if f, err := os.OpenFile(w.freeFile(), os.O_CREATE|os.O_WRONLY, 0o600); err == nil {
		_, _ = fmt.Fprintf(f, "%20d", free) // the next check repeats it
		f.Close()
	}
	return free
}

// unwritten returns an upper bound on the space that flushing the volume can take.
func (w *directVolume) unwritten() int64 {
	const blockSize, sectorSize = 4096, 512
	device := filepath.Base(w.Loop)
	dirty := w.dirty()
	w.otherDirty = min(w.otherDirty, dirty)
	dirty -= w.otherDirty
	// New data is also counted by ext4, even if a process outside the container has written it.
	added := numberAfter(readText("/sys/fs/ext4", device, "delayed_allocation_blocks"), "") * blockSize
	size := numberAfter(readText("/sys/block", device, "size"), "") * sectorSize
	return min(added+copyOnWriteFactor*max(dirty-added, 0), size)
}

// dirty returns the size of the container's dirty page cache.
func (w *directVolume) dirty() int64 {
	stat := readText(w.Cgroup, "memory.stat")
	return numberAfter(stat, "\nfile_dirty ") + numberAfter(stat, "\nfile_writeback ")
}

// readText returns "" for a file that cannot be read.
func readText(path ...string) string {
	text, _ := os.ReadFile(filepath.Join(path...))
	return string(text)
}

// numberAfter returns the number between a label and the end of its line, or 0.
func numberAfter(text, label string) int64 {
	_, rest, _ := strings.Cut(text, label)
	line, _, _ := strings.Cut(rest, "\n")
	n, _ := strconv.ParseInt(line, 10, 64)
	return n
}

// freeze flushes the file system, and blocks its writers for as long as the storage has less than Reserve.
func (w *directVolume) freeze(ctx context.Context) error {
	lock, err := os.OpenFile(w.FreezeLock, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_SH|unix.LOCK_NB); err != nil {
		return err
	}
	if err := os.WriteFile(w.frozenMarker(), nil, 0o600); err != nil {
		return err
	}
	defer os.Remove(w.frozenMarker()) //nolint:errcheck // at worst the volume is thawed twice
	if err := unix.IoctlSetInt(int(w.root.Fd()), FreezeIoctl, 0); err != nil {
		return err
	}
	w.otherDirty = w.dirty()
	if w.free(ctx) < w.reserve() {
		held := w.held.hold(nil, Failure{Reason: "less than 1 GiB is free", NoSpace: true})
		for w.free(ctx) < w.reserve()+thawMargin && wait.Sleep(ctx, maxInterval/4) {
			w.bases.drop()
		}
		w.held.release(held)
	}
	return unix.IoctlSetInt(int(w.root.Fd()), ThawIoctl, 0)
}
