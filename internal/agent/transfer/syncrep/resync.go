package syncrep

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/protocol/arbiter"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/vm/block"
)

// A disk's base bitmap is a dirty bitmap that marks every block in which the replica may differ from the disk, even if
// the replica has lost its unflushed writes. Its name is basePrefix followed by the replica's ID. Without one, a resync
// compares all blocks. nextBitmap collects writes while the base bitmap is being reset.
const (
	basePrefix = "sauh-base-"
	nextBitmap = "sauh-sync-next"
)

// betweenOperations runs f while no operation other than a backup uses the guest. It repeats f if an operation
// interrupts it.
func (s *session) betweenOperations(ctx context.Context, f func(context.Context) error) error {
	if s.starting { // the start holds the guest's lock, and waits for this session
		return f(ctx)
	}
	for ; ctx.Err() == nil; wait.Sleep(ctx, pollInterval) {
		try, interrupt := context.WithCancelCause(ctx)
		done, err := s.Arbiters.Of(s.id).BeginSync(interrupt)
		if err == nil {
			if err = errLocked; !s.Locks.Blocks(s.id) {
				err = f(try)
			}
			done()
		}
		interrupt(nil)
		wanted := errors.Is(err, arbiter.ErrWanted) || errors.Is(context.Cause(try), arbiter.ErrWanted)
		if err == nil || !wanted && !errors.Is(err, errLocked) {
			return err
		}
	}
	return ctx.Err()
}

// resync makes the replica identical to the guest's disks, and flushes it.
func (s *session) resync(ctx context.Context, c *connection) error {
	job, _ := s.Service.job(s.id)
	s.link.diverged.Store(false)
	s.done.Store(0)
	s.total.Store(s.link.size())
	var mu sync.Mutex
	limiter := storage.RateLimited(ctx, io.Discard, int64(job.Rate*1e6))
	count := func(ctx context.Context, data []byte) error {
		mu.Lock()
		defer mu.Unlock()
		s.bytesSent += int64(len(data))
		// in small parts, so that the rate limit does not delay a cancellation
		for part := range slices.Chunk(data, blockSize) {
			if _, err := limiter.Write(part); err != nil || ctx.Err() != nil {
				return errors.Join(err, ctx.Err())
			}
		}
		return nil
	}
	for _, d := range s.link.attached {
		one := scan{session: s, conn: c, disk: d, onProgress: func(n int64) { s.done.Add(n) }}
		one.onDifference = func(ctx context.Context, w *nbd.Window, data []byte, offset int64, zero bool) error {
			if zero {
				return one.clear(ctx, w, data, offset)
			}
			if err := w.Copy(data, offset, false); err != nil {
				return err
			}
			return count(ctx, data)
		}
		// bounds the replica's dirty cache
		one.onSpanDone = func(context.Context, *nbd.Window) error { return c.Flush() }
		bitmaps, err := d.bitmaps(ctx)
		if err != nil {
			return err
		}
		if base := basePrefix + c.Copies[d.volume]; !s.bitmapsInvalid && slices.Contains(bitmaps, base) {
			one.bitmap = base
		} else {
			s.logf(s.id, "comparing all %s of %s with its replica", units.FormatBytes(d.size), d.Disk)
		}
		if err := s.betweenOperations(ctx, one.run); err != nil {
			return fmt.Errorf("resync %s: %w", d.Disk, err)
		}
	}
	return s.betweenOperations(ctx, func(ctx context.Context) error { return s.renewBitmaps(ctx, c) })
}

// clear zeroes adjacent blocks of the replica, and frees their space if the storage can.
func (s *scan) clear(ctx context.Context, w *nbd.Window, zeroes []byte, offset int64) error {
	if !s.needsDiscards(s.disk.volume) {
		return w.Copy(zeroes, offset, true)
	}
	if err := w.Discard(offset, int64(len(zeroes))); err != nil {
		return err
	}
	var offsets []int64
	for at := 0; at < len(zeroes); at += blockSize {
		offsets = append(offsets, offset+int64(at))
	}
	replicaSums, err := s.digests(ctx, offsets)
	for i, sum := range replicaSums {
		if err == nil && sum != (digest{}) { // the storage frees only whole chunks
			err = w.Copy(zeroes[i*blockSize:min((i+1)*blockSize, len(zeroes))], offsets[i], true)
		}
	}
	return err
}

// needsDiscards reports whether a volume is thin-provisioned, but may allocate space for zeroes that are written to it.
// Its discarded blocks reliably read as zero, unlike those of some physical disks.
func (s *Service) needsDiscards(volume string) bool {
	name, _ := state.VolumeStorage(volume)
	set, _ := s.Storages.Cached() // writing zeroes is always correct
	return set.TypeOf(name).StoresZeroes
}

func (l *link) size() (sum int64) {
	for _, d := range l.attached {
		sum += d.size
	}
	return sum
}

func (d disk) bitmap(name string) block.Bitmap { return block.Bitmap{Node: d.Node, Name: name} }

// bitmaps returns the names of the disk's bitmaps that are recording.
func (d disk) bitmaps(ctx context.Context) (names []string, err error) {
	nodes, err := d.qemu.Nodes(ctx)
	for _, n := range nodes {
		for _, b := range n.Bitmaps {
			if n.Name == d.Node && b.UpToDate() {
				names = append(names, b.Name)
			}
		}
	}
	return names, err
}

// renewBitmaps flushes a replica that has received all writes, and resets the base bitmaps so that they mark only later
// writes.
func (s *session) renewBitmaps(ctx context.Context, c *connection) error {
	for _, d := range s.link.attached {
		next := d.bitmap(nextBitmap)
		if err := errors.Join(d.qemu.RemoveBitmap(ctx, next), d.qemu.Apply(ctx, next.Add())); err != nil {
			return err
		}
	}
	for _, w := range writersOf(s.link.attached) {
		if err := w.Drain(ctx); err != nil { // the flush must cover every write that the new bitmaps have missed
			return err
		}
	}
	if err := c.Flush(); err != nil {
		return err
	}
	for _, d := range s.link.attached {
		names, err := d.bitmaps(ctx)
		if err != nil || s.link.diverged.Load() {
			return err
		}
		next, base := d.bitmap(nextBitmap), d.bitmap(basePrefix+c.Copies[d.volume])
		empty := base.Add()
		var actions []block.Action
		for _, name := range names {
			if name == base.Name {
				empty = base.Clear()
			} else if strings.HasPrefix(name, basePrefix) { // the bitmap of a replica that has been recreated
				actions = append(actions, d.bitmap(name).Remove())
			}
		}
		if err := d.qemu.Transaction(ctx,
			append(actions, empty, next.MergeInto(base.Name), next.Remove())...); err != nil {
			return err
		}
	}
	return nil
}

// createBaseBitmaps creates the base bitmaps of a new process, whose disks were identical to their replicas when it
// started. copies maps volumes to replica IDs. If it fails for a disk, the next resync compares all blocks of that
// disk.
func (s *Service) createBaseBitmaps(ctx context.Context, p process, copies map[string]string) {
	for _, d := range p.disks() {
		if id := copies[d.volume]; id != "" {
			if err := p.trackSinceStart(ctx, d, basePrefix+id); err != nil {
				s.logf(p.id, "WARN: cannot track the writes to %s: %v", d.Disk, err)
			}
		}
	}
}
