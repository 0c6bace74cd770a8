package repo

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	kopia "github.com/kopia/kopia/repo"
	"github.com/kopia/kopia/repo/content"
	"github.com/kopia/kopia/repo/object"

	"sauh.dev/sauh/internal/backup"
)

// flushAfter is the number of contents (deduplicated blocks) after which a session writes its index, which is in memory
// until then.
const flushAfter = 64 << 10

// writer adds objects to a session. It is safe for concurrent use.
type writer struct {
	target  *target
	session kopia.DirectRepositoryWriter
	// verifyReused reads back the contents that the repository already has, and replaces damaged ones.
	verifyReused bool

	written, repaired atomic.Int64
	repairing         sync.Mutex
}

// put stores at most maxPiece bytes. If the resulting ID equals intact, an object known to be undamaged, the data is
// not read back.
func (w *writer) put(ctx context.Context, prefix content.IDPrefix, data []byte, intact object.ID) (object.ID, error) {
	id, err := w.add(ctx, prefix, data)
	if err == nil && w.verifyReused && id != intact {
		err = w.repair(ctx, id, data)
	}
	if err == nil && w.written.Add(1)%flushAfter == 0 {
		err = w.session.Flush(ctx)
	}
	return id, err
}

func (w *writer) add(ctx context.Context, prefix content.IDPrefix, data []byte) (object.ID, error) {
	if ctx.Err() != nil {
		return object.EmptyID, context.Cause(ctx)
	}
	out := w.session.NewObjectWriter(ctx, object.WriterOptions{
		Prefix: prefix, Compressor: "zstd-fastest", Splitter: wholeSplitter,
	})
	defer out.Close()
	if _, err := out.Write(data); err != nil {
		return object.EmptyID, err
	}
	return out.Result()
}

// repair writes data again if it was deduplicated against a damaged content. This also repairs earlier backups.
func (w *writer) repair(ctx context.Context, objectID object.ID, data []byte) error {
	id, _, _ := objectID.ContentID()
	old, err := w.target.repo.ContentInfo(ctx, id)
	if errors.Is(err, content.ErrContentNotFound) || err == nil && old.Deleted {
		return nil // the session has written it
	}
	if _, err := w.target.fetch(ctx, id); !errors.Is(err, backup.ErrCorrupt) {
		return err
	}
	w.repairing.Lock()
	defer w.repairing.Unlock()
	if now, err := w.session.ContentInfo(ctx, id); err != nil || now.PackBlobID != old.PackBlobID {
		return err // another goroutine has repaired the same content
	}
	if err := w.session.ContentManager().DeleteContent(ctx, id); err != nil {
		return fmt.Errorf("replace chunk %s: %w", id, err)
	}
	w.repaired.Add(1)
	_, err = w.add(ctx, id.Prefix(), data)
	return err
}

// putAll stores data of any size.
func (w *writer) putAll(ctx context.Context, prefix content.IDPrefix, data []byte) (object.ID, error) {
	if len(data) <= maxPiece {
		return w.put(ctx, prefix, data, object.EmptyID)
	}
	var spans []span
	for start := 0; start < len(data); start += maxPiece {
		piece := data[start:min(len(data), start+maxPiece)]
		id, err := w.put(ctx, prefix, piece, object.EmptyID)
		if err != nil {
			return id, err
		}
		spans = append(spans, span{Start: int64(start), Length: int64(len(piece)), Object: id})
	}
	return w.putIndex(ctx, spans)
}

// putIndex returns the object that consists of spans.
func (w *writer) putIndex(ctx context.Context, spans []span) (object.ID, error) {
	id, err := w.putAll(ctx, indexPrefix, mustJSON(indexObject{indexStream, spans}))
	if err != nil {
		return id, err
	}
	return indirect(id)
}

// putZeroes returns a segment of zeroes. It has few, large pieces, because kopia's garbage collection visits each.
func (w *writer) putZeroes(ctx context.Context) (object.ID, error) {
	id, err := w.put(ctx, "", make([]byte, maxPiece), object.EmptyID)
	if err != nil {
		return id, err
	}
	return w.putIndex(ctx, divide(segmentSize, maxPiece, id))
}

// divide returns spans of the given unit that refer to id. The last may be shorter, and then refers to nothing.
func divide(size, unit int64, id object.ID) []span {
	spans := make([]span, pieces(size, unit))
	for i := range spans {
		start := int64(i) * unit
		spans[i] = span{Start: start, Length: min(unit, size-start)}
		if spans[i].Length == unit {
			spans[i].Object = id
		}
	}
	return spans
}
