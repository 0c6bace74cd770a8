package dirty

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/vm/block"
)

var _ snapsync.Segmenter = Volume{}

// maxRanges bounds the ranges of a segment, and so the memory for a fragmented disk.
const maxRanges = 8192

// transfer sends a disk in segments, which the target keeps as they arrive. It makes up to two passes: first over what
// the guest has changed in the part that an earlier attempt sent, and then over the rest.
type transfer struct {
	disk    Disk
	target  snapsync.Target
	changes storage.Changes
	segment storage.Segment // the template for each segment, without its range
	passes  []pass

	done, total int64 // bytes to read
}

// pass is a range of the disk, of which either the changes since a snapshot (since) or all data are considered.
type pass struct {
	begin, end int64
	since      storage.Mark
}

// SendSegments implements snapsync.Segmenter.
func (v Volume) SendSegments(ctx context.Context, to string, target snapsync.Target) error {
	t := transfer{disk: v.Disk, target: target}
	if err := t.plan(ctx, to); err != nil {
		return err
	}
	for _, p := range t.passes[1:] {
		if err := t.disk.read(ctx, p.since, func(r reader) error { return r.count(ctx, p, &t.total) }); err != nil {
			return err
		}
	}
	for i, p := range t.passes {
		err := t.disk.read(ctx, p.since, func(r reader) error {
			if i == 0 { // counting the first pass here saves the usual sync a second export
				if err := t.begin(ctx, r); err != nil {
					return err
				}
			}
			return t.send(ctx, r, p)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// plan chooses between sending a log of changes to the replica and sending a new image, and finds where to resume.
func (t *transfer) plan(ctx context.Context, to string) error {
	state, err := t.disk.inspect(ctx)
	if err != nil {
		return err
	}
	marks, err := t.disk.Marks(ctx)
	if err != nil {
		return err
	}
	if t.changes.To, err = t.disk.mark(ctx, to); err != nil {
		return err
	}
	tracked := func(id string) (m storage.Mark) {
		if i := slices.IndexFunc(marks, func(m storage.Mark) bool { return m.ID == id }); i >= 0 {
			m = marks[i]
		}
		return m
	}
	size, base, partial := state.Image.Size, t.target.Base, t.target.Partial
	t.changes.Size = size
	rest := pass{end: size, since: tracked(base.ID)}
	switch {
	case rest.since.ID != "":
		t.changes.From = base
	case partial.Size > 0 && partial.Size <= size && partial.Base == "":
		t.segment.Compared = true
	case base.ID != "" && t.target.ReplicaSize <= size:
		t.changes.From, t.segment.Compared = base, true
	}
	continues := partial.Base == t.changes.From.ID && (partial.Size == size || partial.Base == "" && t.segment.Compared)
	if since := tracked(partial.Mark); continues && since.ID != "" && partial.Offset > 0 {
		t.target.Logf("resuming interrupted transfer at %s", units.FormatBytes(partial.Offset))
		t.segment.Resumes, rest.begin = partial, partial.Offset
		t.passes = []pass{{end: partial.Offset, since: since}}
	} else if t.segment.Compared {
		t.target.Logf("sending only the blocks that differ on the target")
	}
	if rest.begin < rest.end {
		t.passes = append(t.passes, rest)
	}
	return nil
}

// begin completes the total with the first pass, which r reads. In a full sync, an empty segment then lets the target
// check its space and prepare what is compared.
func (t *transfer) begin(ctx context.Context, r reader) error {
	if err := r.count(ctx, t.passes[0], &t.total); err != nil {
		return err
	}
	storage.Progress(ctx, 0, t.total)
	if t.changes.From.ID == "" {
		r.changes = nil
		if err := r.count(ctx, pass{end: t.changes.Size}, &t.segment.Data); err != nil {
			return err
		}
	} else if !t.segment.Compared {
		return nil
	}
	return t.sendSegment(ctx, 0, 0, func(storage.ChangesWriter) error { return nil })
}

func (t *transfer) sendSegment(ctx context.Context, begin, end int64, parts func(storage.ChangesWriter) error) error {
	c, s := t.changes, t.segment
	s.Begin, s.End, c.Segment = begin, end, &s
	return t.target.Receive(ctx, c, parts)
}

// send sends a pass, with one segment for each window.
func (t *transfer) send(ctx context.Context, r reader, p pass) error {
	f := filter{omitEqual: p.since.ID == ""}
	compared := f.omitEqual && t.segment.Compared
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w, err := r.window(ctx, p.begin, p.end)
	if err == nil && compared {
		f.targetDigests, err = t.digests(ctx, w)
	}
	for err == nil && w.begin < p.end {
		var next window
		if next, err = r.window(ctx, w.end, p.end); err != nil {
			return err
		}
		wait := func() ([]byte, error) { return nil, nil }
		if compared {
			wait = t.prefetch(ctx, next)
		} else if f.omitEqual { // a new image starts with zeroes
			w.zeroes = nil
		}
		err = t.sendSegment(ctx, w.begin, w.end, func(out storage.ChangesWriter) error {
			return t.sendWindow(ctx, r, w, f, out)
		})
		if err != nil {
			cancel()
		}
		targetDigests, digestErr := wait()
		w, f.targetDigests, err = next, targetDigests, cmp.Or(err, digestErr)
	}
	return err
}

// prefetch lets the target read its replica while this side reads the disk. A new image is written meanwhile, so its
// digests are requested only by wait.
func (t *transfer) prefetch(ctx context.Context, w window) (wait func() ([]byte, error)) {
	if t.changes.From.ID == "" {
		return func() ([]byte, error) { return t.digests(ctx, w) }
	}
	var targetDigests []byte
	done := make(chan error, 1)
	go func() {
		var err error
		targetDigests, err = t.digests(ctx, w)
		done <- err
	}()
	return func() ([]byte, error) {
		err := <-done
		return targetDigests, err
	}
}

func (t *transfer) digests(ctx context.Context, w window) ([]byte, error) {
	if len(w.data) == 0 {
		return nil, nil
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	var blocks int64
	for _, r := range w.data {
		blocks += storage.RoundUp(r.Length, storage.DigestBlock) / storage.DigestBlock
	}
	targetDigests, err := t.target.Digests(ctx, t.changes.From.ID, w.data)
	if want := int(blocks) * len(storage.Digest{}); err == nil && len(targetDigests) != want {
		err = model.Errorf(model.ErrUnavailable, "the target sent %d bytes of digests, not %d",
			len(targetDigests), want)
	}
	storage.ResetStallTimeout(ctx)
	return targetDigests, err
}

// sendWindow writes the parts of a window in ascending order.
func (t *transfer) sendWindow(ctx context.Context, r reader, w window, f filter, out storage.ChangesWriter) error {
	zeroesBefore := func(offset int64) (err error) {
		for ; err == nil && len(w.zeroes) > 0 && w.zeroes[0].Offset < offset; w.zeroes = w.zeroes[1:] {
			err = out.Zeroes(w.zeroes[0].Offset, w.zeroes[0].Length)
		}
		return err
	}
	buffer := make([]byte, min(w.bytes, storage.MaxPart))
	for _, data := range w.data {
		if err := zeroesBefore(data.Offset); err != nil {
			return err
		}
		for at, end := data.Offset, data.Offset+data.Length; at < end; at += storage.MaxPart {
			chunk := buffer[:min(end-at, storage.MaxPart)]
			if _, err := r.image.Read(chunk, at); err != nil {
				return r.wrapError(ctx, err)
			}
			if err := f.write(out, at, chunk); err != nil {
				return err
			}
			t.done += int64(len(chunk))
			storage.Progress(ctx, t.done, max(t.done, t.total))
		}
	}
	return zeroesBefore(w.end)
}

// filter decides what to send of each block.
type filter struct {
	// omitEqual is set if blocks that the target already has are omitted. targetDigests are the digests of its
	// remaining blocks, or nil if those are all zero.
	omitEqual     bool
	targetDigests []byte
}

type action int

const (
	omit action = iota
	sendZeroes
	sendData
)

func (f *filter) decide(b []byte) action {
	var targetDigests storage.Digest
	f.targetDigests = f.targetDigests[copy(targetDigests[:], f.targetDigests):]
	zero, empty := storage.IsZero(b), targetDigests == storage.Digest{}
	switch {
	case f.omitEqual && (zero && empty || !empty && storage.DigestOf(b) == targetDigests):
		return omit
	case zero:
		return sendZeroes
	}
	return sendData
}

// write sends a chunk of the disk, with one part for each run of blocks that are treated alike.
func (f *filter) write(out storage.ChangesWriter, offset int64, chunk []byte) (err error) {
	begin, end, run := 0, 0, omit
	flush := func() {
		switch {
		case err != nil:
		case run == sendZeroes:
			err = out.Zeroes(offset+int64(begin), int64(end-begin))
		case run == sendData:
			err = out.Part(offset+int64(begin), chunk[begin:end])
		}
		begin = end
	}
	for b := range slices.Chunk(chunk, storage.DigestBlock) {
		if next := f.decide(b); next != run {
			flush()
			run = next
		}
		end += len(b)
	}
	flush()
	return err
}

// window is the range of a segment, with the parts of it that are read and those that are known to be zero.
type window struct {
	begin, end   int64
	data, zeroes []storage.Range
	bytes        int64 // of data
}

// add extends the window by an extent, and reports whether it has space for more.
func (w *window) add(e nbd.Extent) bool {
	list := &w.zeroes
	if e.Flags&nbd.Zero == 0 {
		list, e.Length = &w.data, min(e.Length, storage.MaxSegment-w.bytes)
		w.bytes += e.Length
	}
	if n := len(*list); n > 0 && (*list)[n-1].Offset+(*list)[n-1].Length == e.Offset {
		(*list)[n-1].Length += e.Length
	} else {
		*list = append(*list, storage.Range{Offset: e.Offset, Length: e.Length})
	}
	w.end = e.Offset + e.Length
	return w.bytes < storage.MaxSegment && len(w.data)+len(w.zeroes) < maxRanges
}

// reader is an NBD export of a point-in-time view of the disk. The bitmap has a connection of its own, because QEMU
// answers for all contexts of a connection at once, and finding holes is slow.
type reader struct {
	disk           Disk
	image, changes *nbd.Conn // changes is nil if all of the disk is read
}

// read exports the disk's view for f, with the changes since the snapshot since, unless that is zero.
func (d Disk) read(ctx context.Context, since storage.Mark, f func(reader) error) (err error) {
	metaContexts, bitmap := []string{nbd.Allocation}, ""
	if since.ID != "" {
		metaContexts, bitmap = append(metaContexts, nbd.Dirty(d.exportedBitmap())), bitmapOf(since)
	}
	if err := d.unexport(ctx); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.unexport(context.WithoutCancel(ctx))) }()
	sockets, err := d.block().Connect(ctx, d.Socket, len(metaContexts))
	if err != nil {
		return err
	}
	defer block.CloseAll(sockets)
	if err := d.export(ctx, bitmap); err != nil {
		return err
	}
	var conns [2]*nbd.Conn
	for i, metaContext := range metaContexts {
		if conns[i], err = nbd.Open(ctx, sockets[i], d.viewNode(), metaContext); err != nil {
			return err
		}
		defer conns[i].Close() //nolint:errcheck // it was only read
	}
	defer context.AfterFunc(ctx, func() { block.CloseAll(sockets) })()
	return f(reader{d, conns[0], conns[1]})
}

func (r reader) wrapError(ctx context.Context, err error) error {
	return fmt.Errorf("read disk %s: %w", r.disk.Device, cmp.Or(ctx.Err(), err))
}

// count adds the bytes that a pass reads to sum.
func (r reader) count(ctx context.Context, p pass, sum *int64) (err error) {
	for w := (window{end: p.begin}); w.end < p.end && err == nil; *sum += w.bytes {
		w, err = r.window(ctx, w.end, p.end)
	}
	return err
}

var errWindowFull = errors.New("the window is full")

// window returns the window that starts at begin and ends at end or earlier.
func (r reader) window(ctx context.Context, begin, end int64) (window, error) {
	w := window{begin: begin}
	add := func(e nbd.Extent) error {
		storage.ResetStallTimeout(ctx)
		if !w.add(e) {
			return errWindowFull
		}
		return nil
	}
	var err error
	if r.changes == nil {
		err = extents(r.image, nbd.Allocation, begin, end, add)
	} else {
		err = extents(r.changes, nbd.Dirty(r.disk.exportedBitmap()), begin, end, func(e nbd.Extent) error {
			switch {
			case e.Flags == 0:
				return nil
			case e.Length <= storage.MaxPart:
				return add(nbd.Extent{Offset: e.Offset, Length: e.Length})
			}
			return extents(r.image, nbd.Allocation, e.Offset, e.Offset+e.Length, add) // it may have been discarded
		})
	}
	switch {
	case err == nil:
		w.end = end
	case !errors.Is(err, errWindowFull):
		return window{}, r.wrapError(ctx, err)
	}
	return w, nil
}

// extents calls f for the extents of a range, in order.
func extents(image *nbd.Conn, metaContext string, at, end int64, f func(nbd.Extent) error) error {
	for at < end {
		all, err := image.Status(metaContext, at, end-at)
		if err != nil {
			return err
		}
		for _, e := range all {
			if err := f(e); err != nil {
				return err
			}
			at += e.Length
		}
	}
	return nil
}
