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

// CloneTracker is a [Tracker] for a raw image on XFS that no QEMU has open. Each pass reads a clone of the image, where
// its extents differ from those of the previous clone.
type CloneTracker struct {
	Image string

	mu   sync.Mutex
	sent *os.File // what the last pass has read
}

// SendAll is [Tracker.SendAll].
func (t *CloneTracker) SendAll(ctx context.Context, w io.Writer) (int64, error) {
	t.swap(nil).Close()
	return t.send(ctx, nil, w)
}

// SendChanges is [Tracker.SendChanges].
func (t *CloneTracker) SendChanges(ctx context.Context, w io.Writer) (int64, error) {
	previous := t.swap(nil)
	if previous == nil {
		return 0, errors.New("the changes since the previous pass are unknown")
	}
	defer previous.Close()
	return t.send(ctx, previous, w)
}

// End frees the last clone. It is idempotent.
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

func (t *CloneTracker) send(ctx context.Context, previous *os.File, w io.Writer) (total int64, err error) {
	const grain = 64 << 10
	clone, err := reflink.Clone(t.Image)
	if err != nil {
		return 0, err
	}
	ranges, err := reflink.Changes(previous, clone, grain)
	for _, r := range ranges {
		total += r.Length
	}
	if storage.ExpectBytes(w, total); err == nil {
		err = sendRanges(ctx, clone, ranges, w)
	}
	if err != nil {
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
