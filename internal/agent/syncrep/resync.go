package syncrep

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/agent/arbiter"
	"sauh.dev/sauh/internal/agent/qemuvm"
	"sauh.dev/sauh/internal/agent/state"
	"sauh.dev/sauh/internal/core/units"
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
	for ; ctx.Err() == nil; state.Sleep(ctx, poll) {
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
	nodes, err := block.Of(s.link.vm).Nodes(ctx)
	if err != nil {
		return err
	}
	s.done.Store(0)
	s.total.Store(s.link.size())
	var mu sync.Mutex
	pace := storage.Paced(ctx, io.Discard, int64(job.Rate*1e6))
	send := func(ctx context.Context, w *nbd.Window, data []byte, offset int64, zero bool) error {
		if err := w.Copy(data, offset, zero); err != nil || zero {
			return err
		}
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
		one := scan{session: s, conn: c, disk: d, differs: send, advanced: func(n int64) { s.done.Add(n) }}
		one.spanDone = func(context.Context, *nbd.Window) error { return c.Flush() } // bounds the replica's dirty cache
		if base := basePrefix + c.Copies[d.Volume]; !s.distrusted && slices.Contains(bitmapsOf(nodes, d.Node()), base) {
			one.bitmap = base
		} else {
			s.logf(s.id, "comparing all %s of %s with its replica", units.FormatBytes(d.size), d.ID)
		}
		if err := s.undisturbed(ctx, one.run); err != nil {
			return fmt.Errorf("resync %s: %w", d.ID, err)
		}
	}
	return s.undisturbed(ctx, func(ctx context.Context) error { return s.renewBitmaps(ctx, c) })
}

func (l *link) size() (sum int64) {
	for _, d := range l.attached {
		sum += d.size
	}
	return sum
}

// bitmapsOf returns the names of a node's bitmaps that record.
func bitmapsOf(nodes []block.Node, node string) (names []string) {
	for _, n := range nodes {
		for _, b := range n.Bitmaps {
			if n.Name == node && b.Current() {
				names = append(names, b.Name)
			}
		}
	}
	return names
}

// renewBitmaps flushes a replica that has everything, and leaves only later writes in the base bitmaps.
func (s *session) renewBitmaps(ctx context.Context, c *connection) error {
	qemu := block.Of(s.link.vm)
	for _, d := range s.link.attached {
		next := block.Bitmap{Node: d.Node(), Name: nextBitmap}
		if err := errors.Join(qemu.RemoveBitmap(ctx, next), qemu.Apply(ctx, next.Add())); err != nil {
			return err
		}
	}
	if err := qemu.Drain(ctx); err != nil { // the flush must cover every write that the new bitmaps have missed
		return err
	}
	if err := c.Flush(); err != nil {
		return err
	}
	nodes, err := qemu.Nodes(ctx)
	if err != nil {
		return err
	}
	var actions []block.Action
	for _, d := range s.link.attached {
		next := block.Bitmap{Node: d.Node(), Name: nextBitmap}
		base := block.Bitmap{Node: d.Node(), Name: basePrefix + c.Copies[d.Volume]}
		empty := base.Add()
		for _, name := range bitmapsOf(nodes, d.Node()) {
			if name == base.Name {
				empty = base.Clear()
			} else if strings.HasPrefix(name, basePrefix) { // of a replica that has been replaced
				actions = append(actions, block.Bitmap{Node: d.Node(), Name: name}.Remove())
			}
		}
		actions = append(actions, empty, next.MergeInto(base.Name), next.Remove())
	}
	return qemu.Transaction(ctx, actions...)
}

// beginBitmaps gives base bitmaps to a process that has not run yet, whose disks are identical to the replicas in
// copies. A disk for which that fails is compared.
func (s *Service) beginBitmaps(ctx context.Context, vm *qemuvm.VM, copies map[string]string) {
	for _, d := range vm.Spec().Disks {
		if id := copies[d.Volume]; id != "" {
			if err := block.Of(vm).Apply(ctx, block.Bitmap{Node: d.Node(), Name: basePrefix + id}.Add()); err != nil {
				s.logf(vm.Spec().VMID, "WARN: cannot track the writes to %s: %v", d.ID, err)
			}
		}
	}
}
