package dirty

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"sync"

	"sauh.dev/sauh/internal/host/reflink"
	"sauh.dev/sauh/internal/storage"
)

// CloneTracker is a [Tracker] for a raw image on XFS that no QEMU has open. It keeps a clone of the image with the
// content that it has sent. Each pass updates the clone, and sends the ranges that this has changed.
type CloneTracker struct {
	Image string

	mu   sync.Mutex
	sent *os.File // nil during a pass
}

// SendAll is [Tracker.SendAll].
func (t *CloneTracker) SendAll(ctx context.Context, w io.Writer) (int64, error) {
	t.swap(nil).Close()
	clone, err := reflink.Clone(t.Image)
	if err != nil {
		return 0, err
	}
	ranges, err := reflink.Changes(nil, clone, reflink.Grain)
	if err != nil {
		return 0, errors.Join(err, clone.Close())
	}
	return t.send(ctx, clone, ranges, w)
}

// SendChanges is [Tracker.SendChanges].
func (t *CloneTracker) SendChanges(ctx context.Context, w io.Writer) (int64, error) {
	clone := t.swap(nil)
	if clone == nil {
		return 0, errors.New("the changes since the previous pass are unknown")
	}
	ranges, err := reflink.Update(clone, t.Image)
	if err != nil {
		return 0, errors.Join(err, clone.Close())
	}
	return t.send(ctx, clone, ranges, w)
}

// End frees the clone. It is idempotent.
func (t *CloneTracker) End(context.Context) error {
	t.swap(nil).Close()
	return nil
}

func (t *CloneTracker) swap(next *os.File) (previous *os.File) {
	t.mu.Lock()
	defer t.mu.Unlock()
	previous, t.sent = t.sent, next
	return previous
}

// send takes over clone.
func (t *CloneTracker) send(ctx context.Context, clone *os.File, ranges []reflink.Range, w io.Writer) (int64, error) {
	var total int64
	for _, r := range ranges {
		total += r.Length
	}
	storage.ExpectBytes(w, total)
	if err := sendRanges(ctx, clone, ranges, w); err != nil {
		return 0, errors.Join(err, clone.Close())
	}
	storage.ExpectBytes(w, 0) // zeroes take no space in the stream
	t.swap(clone).Close()
	return total, nil
}

func sendRanges(ctx context.Context, image *os.File, ranges []reflink.Range, w io.Writer) error {
	info, err := image.Stat()
	if err != nil {
		return err
	}
	out, err := storage.WriteChanges(w, storage.Changes{To: storage.Mark{ID: trackedBitmap}, Size: info.Size()})
	if err != nil {
		return err
	}
	buffer, zeroes := make([]byte, storage.MaxPart), make([]byte, storage.MaxPart)
	for _, r := range ranges {
		for at, end := r.Offset, r.Offset+r.Length; at < end; at += storage.MaxPart {
			part := buffer[:min(storage.MaxPart, end-at)]
			if _, err := image.ReadAt(part, at); err != nil || ctx.Err() != nil {
				return errors.Join(err, context.Cause(ctx))
			}
			if bytes.Equal(part, zeroes[:len(part)]) {
				err = out.Zeroes(at, int64(len(part)))
			} else {
				err = out.Part(at, part)
			}
			if err != nil {
				return err
			}
		}
	}
	return out.End()
}
