package dirty

import (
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

	copy imageCopy // used by one pass at a time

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
		return 0, errChangesUnknown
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
	changes := make([]storage.Change, len(ranges))
	for i, r := range ranges {
		changes[i] = storage.Change{Offset: r.Offset, Length: r.Length}
	}
	read, err := t.copy.send(ctx, clone, changes, w)
	if err != nil {
		return 0, errors.Join(err, clone.Close())
	}
	t.swap(clone).Close()
	return read, nil
}
