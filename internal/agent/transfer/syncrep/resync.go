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

// A disk's base bitmap marks every block in which the replica with a certain ID may differ from it, even after that
// replica has lost its unflushed writes. The ID is in its name. Without one, all blocks are compared.
const (
	basePrefix = "sauh-base-"
	nextBitmap = "sauh-sync-next"
)

// undisturbed runs f when no operation other than a backup uses the guest. It repeats f if one interrupts it.
func (s *session) undisturbed(ctx context.Context, f func(context.Context) error) error {
	if s.starting { // the start has the guest's lock, and waits
		return f(ctx)
	}
	for ; ctx.Err() == nil; wait.Sleep(ctx, poll) {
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

// resync makes the replica identical and durable.
func (s *session) resync(ctx context.Context, c *connection) error {
	job, _ := s.Service.job(s.id)
	s.link.diverged.Store(false)
	s.done.Store(0)
	s.total.Store(s.link.size())
	var mu sync.Mutex
	pace := storage.RateLimited(ctx, io.Discard, int64(job.Rate*1e6))
	count := func(ctx context.Context, data []byte) error {
		mu.Lock()
		defer mu.Unlock()
		s.sent += int64(len(data))
		for part := range slices.Chunk(data, blockSize) { // an interruption need not wait for all of it
			if _, err := pace.Write(part); err != nil || ctx.Err() != nil {
				return errors.Join(err, ctx.Err())
			}
		}
		return nil
	}
	for _, d := range s.link.attached {
		one := scan{session: s, conn: c, disk: d, advanced: func(n int64) { s.done.Add(n) }}
		one.differs = func(ctx context.Context, w *nbd.Window, data []byte, offset int64, zero bool) error {
			if zero {
				return one.clear(ctx, w, data, offset)
			}
			if err := w.Copy(data, offset, false); err != nil {
				return err
			}
			return count(ctx, data)
		}
		one.spanDone = func(context.Context, *nbd.Window) error { return c.Flush() } // bounds the replica's dirty cache
		bitmaps, err := d.bitmaps(ctx)
		if err != nil {
			return err
		}
		if base := basePrefix + c.Copies[d.volume]; !s.distrusted && slices.Contains(bitmaps, base) {
			one.bitmap = base
		} else {
			s.logf(s.id, "comparing all %s of %s with its replica", units.FormatBytes(d.size), d.Disk)
		}
		if err := s.undisturbed(ctx, one.run); err != nil {
			return fmt.Errorf("resync %s: %w", d.Disk, err)
		}
	}
	return s.undisturbed(ctx, func(ctx context.Context) error { return s.renewBitmaps(ctx, c) })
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
	theirs, err := s.digests(ctx, offsets)
	for i, sum := range theirs {
		if err == nil && sum != (digest{}) { // the storage frees only whole chunks
			err = w.Copy(zeroes[i*blockSize:min((i+1)*blockSize, len(zeroes))], offsets[i], true)
		}
	}
	return err
}

// needsDiscards reports whether a volume is thin, but may store the zeroes that are written to it. What such a volume
// has discarded stays zero, unlike on some physical disks.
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
			if n.Name == d.Node && b.Current() {
				names = append(names, b.Name)
			}
		}
	}
	return names, err
}

// renewBitmaps flushes a replica that has everything, and leaves only later writes in the base bitmaps.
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
			} else if strings.HasPrefix(name, basePrefix) { // of a replica that has been replaced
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

// beginBitmaps gives base bitmaps to a new process, whose disks were identical to the replicas in copies when it
// started. A disk for which that fails is compared.
func (s *Service) beginBitmaps(ctx context.Context, p process, copies map[string]string) {
	for _, d := range p.disks() {
		if id := copies[d.volume]; id != "" {
			if err := p.trackSinceStart(ctx, d, basePrefix+id); err != nil {
				s.logf(p.id, "WARN: cannot track the writes to %s: %v", d.Disk, err)
			}
		}
	}
}
