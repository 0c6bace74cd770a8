package repo

import (
	"archive/tar"
	"context"
	"errors"
	"io"
	"sync"

	"github.com/kopia/kopia/repo/object"
	"github.com/kopia/kopia/repo/splitter"
	"golang.org/x/sync/errgroup"

	"sauh.dev/sauh/internal/backup/tree"
)

// A container's file tree is stored as the tar stream of package tree. Its chunks end where their content says, so that
// a file that grows does not change the chunks after it. Like an image, it has two levels of indexes.
const (
	treeName = "files.tar"
	// treeSplitter makes chunks of 64 to 256 KiB.
	treeSplitter = "DYNAMIC-128K-BUZHASH"
)

// treeWriter stores a stream.
type treeWriter struct {
	*writer
	ctx      context.Context //nolint:containedctx // io.Writer has no place for it
	threads  int
	splitter splitter.Splitter
	// pending is the start of the next chunk.
	pending []byte
	// chunks are those of the current segment, and segments the finished ones, which have size bytes.
	chunks   []*span
	storing  *errgroup.Group
	length   int64
	segments []span
	size     int64
}

func (p *pass) writeTree(ctx context.Context) error {
	w := &treeWriter{writer: p.writer, ctx: ctx, threads: p.threads(), splitter: splitter.GetFactory(treeSplitter)()}
	defer w.splitter.Close()
	read, err := tree.Write(ctx, w, *p.src.Tree, p.src.Files)
	p.result.Read += read
	if err == nil {
		w.endChunk()
	}
	if err := errors.Join(err, w.endSegment()); err != nil {
		return err
	}
	id, err := w.putIndex(ctx, w.segments)
	p.record.Tree = []part{{Name: treeName, Size: w.size, Object: id}}
	return err
}

func (w *treeWriter) Write(data []byte) (int, error) {
	for rest := data; len(rest) > 0; {
		n := w.splitter.NextSplitPoint(rest)
		if n < 0 {
			w.pending = append(w.pending, rest...)
			break
		}
		w.pending, rest = append(w.pending, rest[:n]...), rest[n:]
		if w.endChunk(); w.length >= segmentSize {
			if err := w.endSegment(); err != nil {
				return 0, err
			}
		}
	}
	return len(data), nil
}

func (w *treeWriter) endChunk() {
	if len(w.pending) == 0 {
		return
	}
	if w.storing == nil {
		w.storing = new(errgroup.Group)
		w.storing.SetLimit(w.threads)
	}
	data, chunk := w.pending, &span{Start: w.length, Length: int64(len(w.pending))}
	w.pending, w.chunks, w.length = nil, append(w.chunks, chunk), w.length+chunk.Length
	w.storing.Go(func() (err error) {
		chunk.Object, err = w.put(w.ctx, "", data, object.EmptyID)
		return err
	})
}

// endSegment waits until the chunks are stored, and stores their index.
func (w *treeWriter) endSegment() error {
	if w.storing == nil {
		return nil
	}
	storing, chunks, length := w.storing, make([]span, len(w.chunks)), w.length
	err := storing.Wait()
	for i, chunk := range w.chunks {
		chunks[i] = *chunk
	}
	if w.storing, w.chunks, w.length = nil, nil, 0; err != nil {
		return err
	}
	id, err := w.putIndex(w.ctx, chunks)
	w.segments, w.size = append(w.segments, span{Start: w.size, Length: length, Object: id}), w.size+length
	return err
}

// readTree passes the stream of a tree to read, which need not read all of it.
func (t *target) readTree(ctx context.Context, stream part, read func(io.Reader) error) error {
	ctx, cancel := context.WithCancel(ctx)
	r, w := io.Pipe()
	var copying sync.WaitGroup
	var failure error
	copying.Go(func() {
		if err := t.copyTree(ctx, stream, w); ctx.Err() == nil {
			failure = err
		}
		_ = w.Close()
	})
	err := read(r)
	cancel()
	_ = r.Close()
	if copying.Wait(); failure != nil && !errors.Is(failure, io.ErrClosedPipe) {
		return failure // the reader only saw that the stream is short
	}
	return err
}

func (t *target) copyTree(ctx context.Context, stream part, w io.Writer) error {
	segments, err := t.spans(ctx, stream.Object, stream.Size, 0)
	if err != nil {
		return err
	}
	for _, segment := range segments {
		chunks, err := t.spans(ctx, segment.Object, segment.Length, 0)
		for ; err == nil && len(chunks) > 0; chunks = chunks[min(len(chunks), readers):] {
			err = t.copyChunks(ctx, chunks[:min(len(chunks), readers)], w)
		}
		if err != nil {
			return err
		}
		operationOf(ctx).progress(ctx, segment.Start+segment.Length, stream.Size)
	}
	return nil
}

// copyChunks loads the chunks in parallel, and writes them in order.
func (t *target) copyChunks(ctx context.Context, chunks []span, w io.Writer) error {
	data := make([][]byte, len(chunks))
	var loading errgroup.Group
	for i, chunk := range chunks {
		loading.Go(func() (err error) {
			if data[i], err = t.load(ctx, chunk.Object, 0); err == nil && int64(len(data[i])) != chunk.Length {
				return corruptf("chunk %s has an invalid size", chunk.Object)
			}
			return err
		})
	}
	err := loading.Wait()
	for i := 0; err == nil && i < len(data); i++ {
		_, err = w.Write(data[i])
	}
	return err
}

// Files is the file tree of a backup, for reading single files. It implements files.Archive.
type Files struct {
	target *target
	name   string
	stream part
}

// Version never changes, because a backup does not.
func (f *Files) Version() (string, error) { return f.stream.Object.String(), nil }

// Scan is tree.Scan for the backup.
func (f *Files) Scan(ctx context.Context, visit func(h *tar.Header, content io.Reader) error) error {
	err := f.target.store.run(ctx, func(ctx context.Context) error {
		return f.target.readTree(ctx, f.stream, func(r io.Reader) error { return tree.Scan(ctx, r, visit) })
	})
	return f.target.recordDamage(ctx, f.name, err)
}
