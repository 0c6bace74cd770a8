package repo

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"sync"

	"github.com/kopia/kopia/repo/object"
	"golang.org/x/sync/errgroup"

	"sauh.dev/sauh/internal/backup"
)

// readSize is the largest read from an image.
const readSize = 8 * chunkSize

// imageWriter stores one image. It reads in one goroutine, and compresses and encrypts in others.
type imageWriter struct {
	*writer
	image backup.Image
	size  int64
	// base are the segments of an intact earlier backup of the disk, or nil. If incremental is set, the image's changes
	// are relative to it. Otherwise it only tells writer.verifyReused which chunks need not be read back.
	base        []span
	incremental bool
	threads     int
	progress    func(offset int64)
	// checkpoint is called before each read. written waits for the workers, and returns what they have stored.
	checkpoint func(ctx context.Context, written func() []span) error

	zeroChunk, zeroSegment object.ID
	segments               []span
	// finished are the segments that this writer has replaced.
	finished []*span
	read     int64
	workers  *errgroup.Group
	buffers  chan []byte
}

// segment is the index of segmentSize bytes of the image, while its chunks are being written.
type segment struct {
	span   *span
	chunks []span
	// intact are the corresponding chunks of the base, which are known to be undamaged.
	intact  []span
	pending sync.WaitGroup
}

// write returns the object that has the content of the image.
func (w *imageWriter) write(ctx context.Context) (id object.ID, err error) {
	if w.size == 0 {
		return w.put(ctx, "", nil, object.EmptyID)
	}
	if w.zeroChunk, err = w.put(ctx, "", make([]byte, chunkSize), object.EmptyID); err != nil {
		return id, err
	}
	if w.size >= segmentSize {
		if w.zeroSegment, err = w.putZeroes(ctx); err != nil {
			return id, err
		}
	}
	w.segments = divide(w.size, segmentSize, w.zeroSegment)
	if w.incremental {
		copy(w.segments, w.base)
	}
	w.buffers = make(chan []byte, w.threads+1)
	for range cap(w.buffers) {
		w.buffers <- make([]byte, readSize)
	}
	workers, working := errgroup.WithContext(ctx)
	w.workers = workers
	workers.Go(func() error { return w.scan(working) })
	if err := workers.Wait(); err != nil {
		return id, err
	}
	return w.putIndex(ctx, w.segments)
}

// scan reads the chunks that have data, or that have changed.
func (w *imageWriter) scan(ctx context.Context) error {
	extents := w.image.Data
	if w.incremental {
		extents = w.image.Changes
	}
	var current *segment
	// advance finishes the current segment, and starts the one at offset.
	advance := func(offset int64) (err error) {
		next := &w.segments[offset/segmentSize]
		if current != nil && current.span == next {
			return nil
		}
		w.finish(ctx, current)
		current, err = w.start(ctx, next)
		return err
	}
	for e, err := range aligned(extents(), w.size) {
		if err == nil {
			err = advance(e.Offset)
		}
		if err == nil {
			err = w.checkpoint(ctx, func() []span { return w.stored(current) })
		}
		if err == nil {
			err = w.copy(ctx, current, e)
		}
		if err != nil {
			return err
		}
	}
	// There is no ready-made index for a short last segment of zeroes.
	if !w.incremental && w.size%segmentSize != 0 {
		if err := advance(w.size - 1); err != nil {
			return err
		}
	}
	w.finish(ctx, current)
	return nil
}

// stored waits for the workers, and returns the finished segments and the chunks of the current one.
func (w *imageWriter) stored(current *segment) (spans []span) {
	for range cap(w.buffers) {
		buffer := <-w.buffers
		defer func() { w.buffers <- buffer }()
	}
	for _, s := range w.finished {
		spans = append(spans, *s)
	}
	return append(spans, current.chunks...)
}

// aligned widens extents to whole chunks, and yields ranges that lie within one multiple of readSize.
func aligned(extents iter.Seq2[backup.Extent, error], size int64) iter.Seq2[backup.Extent, error] {
	return func(yield func(backup.Extent, error) bool) {
		var last, done int64
		for e, err := range extents {
			if err == nil && (e.Offset < last || e.Length < 0 || e.Length > size-e.Offset) {
				err = fmt.Errorf("the disk of %d bytes reports an invalid range: %d bytes at offset %d",
					size, e.Length, e.Offset)
			}
			if err != nil {
				yield(backup.Extent{}, err)
				return
			}
			last = e.Offset + e.Length
			done = max(done, e.Offset/chunkSize*chunkSize)
			for end := min(size, pieces(last, chunkSize)*chunkSize); done < end; {
				next := min(end, (done/readSize+1)*readSize)
				zero := e.Zero && done >= e.Offset && next <= last && next%chunkSize == 0
				if !yield(backup.Extent{Offset: done, Length: next - done, Zero: zero}, nil) {
					return
				}
				done = next
			}
		}
	}
}

func (w *imageWriter) start(ctx context.Context, at *span) (*segment, error) {
	s := &segment{span: at, chunks: divide(at.Length, chunkSize, w.zeroChunk)}
	s.intact = slices.Clone(s.chunks)
	if w.base != nil {
		if old := w.base[at.Start/segmentSize].Object; old != w.zeroSegment {
			chunks, err := w.target.spans(ctx, old, at.Length, 0)
			if err != nil {
				return nil, err
			}
			if !sameRanges(chunks, s.chunks) {
				return nil, corruptf("index %s has chunks of another size", old)
			}
			s.intact = chunks
		}
	}
	if w.incremental {
		copy(s.chunks, s.intact)
	}
	return s, nil
}

func sameRanges(a, b []span) bool {
	return slices.EqualFunc(a, b, func(a, b span) bool { return a.Start == b.Start && a.Length == b.Length })
}

// work runs f with a buffer that the caller has taken. The number of buffers limits the goroutines.
func (w *imageWriter) work(buffer []byte, f func() error) {
	w.workers.Go(func() error {
		defer func() { w.buffers <- buffer }()
		return f()
	})
}

func (w *imageWriter) copy(ctx context.Context, s *segment, e backup.Extent) error {
	if e.Zero {
		for at := e.Offset; at < e.Offset+e.Length; at += chunkSize {
			s.chunks[(at-s.span.Start)/chunkSize].Object = w.zeroChunk
		}
		return context.Cause(ctx)
	}
	buffer := <-w.buffers
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	data := buffer[:e.Length]
	if n, err := w.image.ReadAt(data, e.Offset); n < len(data) {
		return fmt.Errorf("read at offset %d: %w", e.Offset, err)
	}
	w.read += e.Length
	w.progress(e.Offset + e.Length)
	s.pending.Add(1)
	w.work(buffer, func() (err error) {
		defer s.pending.Done()
		i := (e.Offset - s.span.Start) / chunkSize
		for chunk := range slices.Chunk(data, chunkSize) {
			if len(chunk) == chunkSize && isZero(chunk) {
				s.chunks[i].Object = w.zeroChunk
			} else if s.chunks[i].Object, err = w.put(ctx, "", chunk, s.intact[i].Object); err != nil {
				return err
			}
			i++
		}
		return nil
	})
	return nil
}

// finish stores the index of a segment when its chunks are stored.
func (w *imageWriter) finish(ctx context.Context, s *segment) {
	if s == nil {
		return
	}
	w.finished = append(w.finished, s.span)
	w.work(<-w.buffers, func() (err error) {
		s.pending.Wait()
		if last := &s.chunks[len(s.chunks)-1]; last.Object == object.EmptyID {
			if last.Object, err = w.put(ctx, "", make([]byte, last.Length), object.EmptyID); err != nil {
				return err
			}
		}
		hasData := slices.ContainsFunc(s.chunks, func(c span) bool { return c.Object != w.zeroChunk })
		if !hasData && s.span.Length == segmentSize {
			s.span.Object = w.zeroSegment
			return nil
		}
		s.span.Object, err = w.putIndex(ctx, s.chunks)
		return err
	})
}
