package repo

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"time"

	"github.com/kopia/kopia/repo/object"

	"sauh.dev/sauh/internal/backup"
)

const (
	// checkpointLabel marks the snapshot of a checkpoint. Its value is the guest.
	checkpointLabel = "sauh-checkpoint"
	// checkpointEvery is well below the four hours in which garbage collection expects to learn of used data.
	checkpointEvery = 30 * time.Minute
	// A checkpoint is due earlier when the upload has grown both by checkpointBytes and by 1/checkpointShare of its
	// size. Each checkpoint adds an index blob, so their number must grow more slowly than the upload. checkpointGap is
	// the minimum interval: on a fast target, more syncs would cost more than uploading the data again.
	checkpointBytes = 32 << 20
	checkpointShare = 16
	checkpointGap   = 2 * time.Second
	// checkpointLifetime is how long the data of an interrupted backup is kept. It outlasts a weekly schedule.
	checkpointLifetime = 8 * 24 * time.Hour
)

// checkpoint is an incomplete kopia snapshot. It keeps garbage collection from deleting the data of an unfinished
// backup.
type checkpoint struct {
	// id is the ID of its catalog entry.
	id string
	// savedAt is when it was last written, or when this attempt to write the backup began. storedBytes is what the
	// operation had stored by then.
	savedAt     time.Time
	storedBytes int64
}

func newCheckpoint(ctx context.Context, now time.Time) checkpoint {
	stored, _, _ := operationOf(ctx).state()
	return checkpoint{id: entryID(checkpointLabel, rand.Text()), savedAt: now, storedBytes: stored}
}

func (c checkpoint) due(now time.Time, stored int64) bool {
	age := now.Sub(c.savedAt)
	return age >= checkpointEvery ||
		age >= checkpointGap && stored-c.storedBytes >= max(checkpointBytes, stored/checkpointShare)
}

// saveCheckpoint replaces the checkpoint if that is due. written returns the objects of the current disk.
func (p *pass) saveCheckpoint(ctx context.Context, device string, written func() []span) error {
	if stored, _, _ := operationOf(ctx).state(); !p.checkpoint.due(p.catalog.now(), stored) {
		return nil
	}
	// The objects are joined without the gaps between them, so the cost does not depend on the size of the disk.
	spans := slices.DeleteFunc(written(), func(s span) bool { return s.Object == object.EmptyID })
	var size int64
	for i := range spans {
		spans[i].Start = size
		size += spans[i].Length
	}
	id, err := p.writer.putIndex(ctx, spans)
	if err != nil {
		return err
	}
	r := p.record
	r.Disks = append(slices.Clone(r.Disks), part{Name: device + ".partial", Size: size, Object: id})
	root, err := p.writeDirectory(ctx, r)
	if err != nil {
		return err
	}
	// The snapshot has no recordTag, so no release of Sauh lists it as a backup.
	m, labels := p.catalog.snapshot(r, root)
	m.IncompleteReason, labels[checkpointLabel] = "checkpoint", r.guest()
	e := p.catalog.newEntry(p.checkpoint.id, labels, m)
	p.catalog.entries[e.ID] = e
	if err := writeBatch(ctx, p.writer.session, []entry{e}); err != nil {
		return err
	}
	if err := p.writer.session.Flush(ctx); err != nil {
		return fmt.Errorf("write a checkpoint: %w", err)
	}
	p.checkpoint.savedAt = p.catalog.now()
	p.checkpoint.storedBytes, _, _ = operationOf(ctx).state()
	return nil
}

// checkpointTombstones returns the entries that delete the selected checkpoints.
func (c *catalog) checkpointTombstones(selects func(guest string, age time.Duration) bool) (entries []entry) {
	for id, e := range c.entries {
		if guest, ok := e.Labels[checkpointLabel]; ok && !e.Deleted && selects(guest, c.now().Sub(e.Modified)) {
			entries = append(entries, c.tombstone(id))
		}
	}
	return entries
}

func checkpointsOf(r record) func(string, time.Duration) bool {
	return func(guest string, _ time.Duration) bool { return guest == r.guest() }
}

// dropCheckpoints deletes the selected checkpoints, and reports whether there were any. A running backup recreates its
// checkpoint.
func (t *target) dropCheckpoints(
	ctx context.Context, c *catalog, selects func(string, time.Duration) bool,
) (bool, error) {
	entries := c.checkpointTombstones(selects)
	if len(entries) == 0 {
		return false, nil
	}
	backup.Logf(ctx, "deleting %d checkpoint(s) of unfinished backups", len(entries))
	for _, e := range entries {
		c.entries[e.ID] = e
	}
	return true, t.commit(ctx, entries...)
}
