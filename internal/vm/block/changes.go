package block

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"sync"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
)

const (
	// The exports through which CopyChanges reads and writes.
	changesSource = "sauh-changes-source"
	changesTarget = "sauh-changes-target"
	// copiers is the number of parallel requests, which hides the latency of the disks and the network.
	copiers = 4
	// batchBytes is the size of a batch of requests, which takes 35 ms at 1 Gbit/s.
	batchBytes = 4 << 20
)

// Changes describes the writes that a target missed before its mirror started.
type Changes struct {
	// Bitmap is the dirty bitmap that has recorded these writes.
	Bitmap Bitmap
	// Target is a second node for the mirror's target image, because a mirror job allows no other writer on its own
	// node.
	Target string
	// Socket is the path for [Monitor.Connect].
	Socket string
	// Bandwidth is as in [Mirror].
	Bandwidth int64
}

// CopyChanges copies what the bitmap marks, flushes the target, and reports its progress. It must run as
// [Mirror.CatchUp], and it ends the recording of the bitmap. After an error, the caller disconnects the target and
// calls [Monitor.DropChanges].
func (m Monitor) CopyChanges(ctx context.Context, c Changes) error {
	total, err := m.stopRecording(ctx, c.Bitmap)
	if err != nil || total == 0 {
		return err
	}
	conns, err := m.Connect(ctx, c.Socket, 2*copiers)
	if err != nil {
		return err
	}
	defer CloseAll(conns)
	defer context.AfterFunc(ctx, func() { CloseAll(conns) })()
	r := changeCopier{Changes: c, total: total}
	err = m.Export(ctx, Export{ID: changesSource, Node: c.Bitmap.Node, Bitmaps: []Bitmap{c.Bitmap}})
	if err == nil {
		err = m.Export(ctx, Export{ID: changesTarget, Node: c.Target, Writable: true})
	}
	for i := 0; i < copiers && err == nil; i++ {
		w := &r.copiers[i]
		w.buffer = make([]byte, nbd.MaxRequest)
		if w.from, err = nbd.Open(ctx, conns[2*i], c.Bitmap.Node, nbd.Dirty(c.Bitmap.Name)); err == nil {
			w.to, err = nbd.Open(ctx, conns[2*i+1], c.Target)
		}
	}
	if err == nil {
		err = r.run(ctx)
	}
	if err != nil {
		return fmt.Errorf("copy the changes of %s: %w", c.Bitmap.Node, cmp.Or(context.Cause(ctx), err))
	}
	return m.DropChanges(ctx)
}

// DropChanges removes the exports of [Monitor.CopyChanges]. It is idempotent.
func (m Monitor) DropChanges(ctx context.Context) error {
	all, err := m.exports(ctx)
	for _, id := range all {
		if err == nil && (id == changesSource || id == changesTarget) {
			err = m.Unexport(ctx, id)
		}
	}
	return err
}

// stopRecording ends the recording of a bitmap, and returns about how many bytes it marks: 0 only if it marks none.
func (m Monitor) stopRecording(ctx context.Context, b Bitmap) (int64, error) {
	before, err := m.bitmap(ctx, b)
	if err != nil {
		return 0, err
	}
	if !before.UpToDate() {
		return 0, model.Errorf(model.ErrConflict, "the writes to %s were not tracked; retry", b.Node)
	}
	// The mirror has every write that completes from now on.
	return before.DirtyBytes, m.do(ctx, "block-dirty-bitmap-disable", b, nil)
}

// bitmap returns the state of a bitmap, or the zero value if there is none.
func (m Monitor) bitmap(ctx context.Context, b Bitmap) (BitmapInfo, error) {
	nodes, err := m.Nodes(ctx)
	for _, n := range nodes {
		i := slices.IndexFunc(n.Bitmaps, func(have BitmapInfo) bool { return have.Name == b.Name })
		if n.Name == b.Node && i >= 0 {
			return n.Bitmaps[i], err
		}
	}
	return BitmapInfo{}, err
}

// changeCopier copies extents between two exports in batches.
type changeCopier struct {
	Changes
	copiers     [copiers]copier
	done, total int64
	batch       []nbd.Extent
	batched     int64 // bytes
	limiter     io.Writer
}

func (r *changeCopier) run(ctx context.Context) error {
	limit := int64(batchBytes)
	if r.Bandwidth > 0 {
		limit = min(limit, storage.RoundUp(r.Bandwidth/4+1, Granularity))
	}
	r.limiter = storage.RateLimited(ctx, io.Discard, r.Bandwidth)
	first := r.copiers[0]
	for at, size := int64(0), first.from.Size(); at < size; {
		extents, err := first.from.Status(nbd.Dirty(r.Bitmap.Name), at, size-at)
		if err != nil {
			return err
		}
		storage.ResetStallTimeout(ctx)
		for _, e := range extents {
			if at += e.Length; e.Flags != 0 {
				if err := r.add(ctx, e, limit); err != nil {
					return err
				}
			}
		}
	}
	if err := r.send(ctx); err != nil {
		return err
	}
	return first.to.Flush()
}

// add appends an extent to the batch, and sends each batch that reaches limit bytes.
func (r *changeCopier) add(ctx context.Context, e nbd.Extent, limit int64) error {
	for end := e.Offset + e.Length; e.Offset < end; e.Offset += e.Length {
		e.Length = min(end-e.Offset, nbd.MaxRequest, limit-r.batched)
		r.batch, r.batched = append(r.batch, e), r.batched+e.Length
		if r.batched == limit {
			if err := r.send(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

func (r *changeCopier) send(ctx context.Context) error {
	err := r.copyBatch()
	for _, e := range r.batch {
		if err == nil {
			_, err = r.limiter.Write(r.copiers[0].buffer[:e.Length])
		}
	}
	r.done += r.batched
	r.batch, r.batched = r.batch[:0], 0
	storage.Progress(ctx, r.done, max(r.done, r.total))
	return err
}

func (r *changeCopier) copyBatch() error {
	var errs [copiers]error
	var wg sync.WaitGroup
	for n, w := range r.copiers {
		wg.Go(func() {
			for i := n; i < len(r.batch) && errs[n] == nil; i += copiers {
				errs[n] = w.copy(r.batch[i])
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs[:]...)
}

type copier struct {
	from, to *nbd.Conn
	buffer   []byte
}

func (w copier) copy(e nbd.Extent) error {
	data := w.buffer[:e.Length]
	zero, err := w.from.Read(data, e.Offset)
	switch {
	case err != nil:
		return err
	case zero:
		return w.to.WriteZeroes(e.Offset, e.Length)
	}
	return w.to.Write(data, e.Offset)
}
