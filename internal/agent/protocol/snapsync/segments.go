package snapsync

import (
	"context"
	"io"
	"slices"

	"sauh.dev/sauh/internal/storage"
)

// Segmenter is a Storage whose snapshots have no content once their cycle has ended, but that knows what was written
// since each. It sends a volume in segments, parts that the target keeps as they arrive, so that it can resume a
// transfer to a storage.Stager from a later snapshot.
type Segmenter interface {
	// SendSegments sends the snapshot to, which must be the newest.
	SendSegments(ctx context.Context, to string, target Target) error
}

// Target is the receiving end of a [Segmenter].
type Target struct {
	storage.Staging
	// Base is the replica's snapshot to which changes can be applied, or zero if there is none.
	Base storage.Mark
	// Receive makes the target receive one segment.
	Receive func(ctx context.Context, c storage.Changes, parts func(storage.ChangesWriter) error) error
	// Digests calls storage.Stager.Digests on the target.
	Digests func(ctx context.Context, base string, ranges []storage.Range) ([]byte, error)
	Logf    func(format string, args ...any)
}

// target describes a volume's replica to a Segmenter.
func (c Cycle) target(volume string, r route, remote map[string]storage.Lineage) Target {
	l := remote[volume]
	t := Target{Staging: *l.Staging}
	if n := len(l.Marks); n == 1 || n > 1 && r.since != "" {
		t.Base = l.Marks[n-1]
	} else {
		t.Base = c.newestSharedSnapshot(l.Marks, remote)
	}
	t.Receive = func(ctx context.Context, changes storage.Changes, parts func(storage.ChangesWriter) error) error {
		x := Transfer{Whole: changes.From.ID == "", Base: changes.From.Snapshot}
		return c.Remote.Receive(ctx, c.Guest, volume, x, func(w io.Writer) error {
			out, err := storage.WriteChanges(storage.RateLimited(ctx, w, c.Rate), changes)
			if err == nil {
				err = parts(out)
			}
			if err != nil {
				return err
			}
			return out.End()
		})
	}
	t.Digests = func(ctx context.Context, base string, ranges []storage.Range) ([]byte, error) {
		return c.Digests(ctx, volume, base, ranges)
	}
	t.Logf = func(format string, args ...any) { c.Logf("%s: "+format, append([]any{volume}, args...)...) }
	return t
}

// newestSharedSnapshot returns the newest of marks that a failover could use, or zero. A replica can be compared at
// only one of its snapshots, and loses the others.
func (c Cycle) newestSharedSnapshot(marks []storage.Mark, remote map[string]storage.Lineage) storage.Mark {
	for _, m := range slices.Backward(marks) {
		lacks := func(volume string) bool {
			other := names(remote[volume].Marks)
			return len(other) > 0 && !slices.Contains(other, m.Snapshot)
		}
		if !slices.ContainsFunc(c.Volumes, lacks) && !SnapshotTime(m.Snapshot).Before(c.Synced) {
			return m
		}
	}
	return storage.Mark{}
}
