package repo

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	kopia "github.com/kopia/kopia/repo"
	"github.com/kopia/kopia/repo/maintenance"
	"github.com/kopia/kopia/repo/maintenancestats"
	"github.com/kopia/kopia/snapshot/snapshotgc"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

const (
	// abandonedAfter is the age at which a temporary file or cache is deleted.
	abandonedAfter = 24 * time.Hour
	// lostAfter is how long maintenance waits for the user to restore a damaged batch (the catalog entries of one
	// commit). It then frees the data of the backups in that batch.
	lostAfter = 7 * 24 * time.Hour
	// maxBatches is the number of batches at which the catalog is compacted. kopia would do that at 16.
	maxBatches = 12
)

// errMarking means that the mark phase of garbage collection could not find all used data, although the target
// responds.
var errMarking = errors.New("find unused data")

func (t *target) Maintain(ctx context.Context) error {
	defer reportComputing(ctx)()
	// rewriting is set from the end of garbage collection until maintenance has succeeded.
	rewriting := false
	maintain := func(ctx context.Context, c *catalog) error {
		operationOf(ctx).meter(ctx, model.PhaseMaintenance)
		if err := t.store.request(ctx, func() error {
			return t.store.backend.sweep(ctx, c.now().Add(-abandonedAfter))
		}); err != nil {
			return err
		}
		expired := func(_ string, age time.Duration) bool { return age > checkpointLifetime }
		if _, err := t.dropCheckpoints(ctx, c, expired); err != nil {
			return err
		}
		if err := t.compact(ctx, c); err != nil {
			return err
		}
		return t.collect(ctx, c, &rewriting)
	}
	err := t.runWithReserve(ctx, maintain)
	if errors.Is(err, errMarking) {
		// A checkpoint may refer to missing data, because its references are never checked. Drop all checkpoints and
		// retry.
		failure := err
		err = t.runWithReserve(ctx, func(ctx context.Context, c *catalog) error {
			dropped, err := t.dropCheckpoints(ctx, c, func(string, time.Duration) bool { return true })
			if err != nil || !dropped {
				return errors.Join(failure, err)
			}
			return maintain(ctx, c)
		})
	}
	if rewriting && ctx.Err() == nil && !errors.Is(err, storage.ErrUnavailable) {
		return errors.Join(err, t.skipRewrite(ctx))
	} else if err != nil {
		return err
	}
	// The catalog is now in one pack, whose loss would hide every backup. Write a copy to another pack.
	return t.runWithReserve(ctx, func(ctx context.Context, c *catalog) error {
		return t.commit(ctx, slices.Collect(maps.Values(c.entries))...)
	})
}

// collect runs kopia's full maintenance, whichever node is recorded as its owner.
func (t *target) collect(ctx context.Context, c *catalog, rewriting *bool) error {
	safety := t.store.settings.safety
	return t.session(ctx, func(ctx context.Context, w kopia.DirectRepositoryWriter) error {
		if _, err := maintenance.GetSchedule(ctx, w); err != nil {
			// Without its history, maintenance waits longer before it deletes data.
			if err := maintenance.SetSchedule(ctx, w, &maintenance.Schedule{}); err != nil {
				return err
			}
		}
		err := maintenance.RunExclusive(ctx, w, maintenance.ModeFull, true,
			func(ctx context.Context, p maintenance.RunParameters) error {
				if err := snapshotgc.Run(ctx, newGCMarker(w, c), true, safety, p.MaintenanceStartTime); err != nil {
					return fmt.Errorf("%w in repository %s: %w; verify its backups, and delete the corrupt ones",
						errMarking, t.store.location, err)
				}
				*rewriting = true
				if err := errors.Join(maintenance.Run(ctx, p, safety), context.Cause(ctx)); err != nil {
					return fmt.Errorf("free unused data in repository %s: %w; if this recurs for a week, "+
						"verify its backups, and delete the corrupt ones", t.store.location, err)
				}
				*rewriting = false
				return nil
			})
		if err != nil && strings.Contains(err.Error(), "clock skew detected") { // kopia has no sentinel for it
			return fmt.Errorf("synchronize the clocks of this node and of repository %s: %w", t.store.location, err)
		}
		return err
	})
}

// reportComputing reports progress while the process uses the CPU, until stop is called. kopia scans and merges a large
// index for minutes without a request and without a callback. A deadlock or a hung cache uses no CPU.
func reportComputing(ctx context.Context) (stop func()) {
	const interval, busy = 10 * time.Second, 100 * time.Millisecond
	used := func() time.Duration {
		var usage unix.Rusage
		_ = unix.Getrusage(unix.RUSAGE_SELF, &usage) // fails only for invalid arguments
		return time.Duration(usage.Utime.Nano())
	}
	last := used()
	return repeat(interval, func() {
		now := used()
		if now-last >= busy {
			storage.ResetStallTimeout(ctx)
		}
		last = now
	})
}

// skipRewrite lets the next maintenance delete data. kopia does that only after it has rewritten the packs that are
// mostly unused, which never succeeds on a full target or with a damaged pack.
func (t *target) skipRewrite(ctx context.Context) error {
	return t.runWithReserve(ctx, func(ctx context.Context, _ *catalog) error {
		return t.session(ctx, func(ctx context.Context, w kopia.DirectRepositoryWriter) error {
			return maintenance.ReportRun(ctx, w, maintenance.TaskRewriteContentsFull, nil,
				func() (maintenancestats.Kind, error) { return &maintenancestats.RewriteContentsStats{}, nil })
		})
	})
}

// compact replaces the batches of the catalog with its current entries. Garbage collection would delete the data of the
// backups in a damaged batch, so compact fails until that batch is restored or lostAfter has passed.
func (t *target) compact(ctx context.Context, c *catalog) error {
	for id, cause := range c.damaged {
		since := c.now()
		if !c.get(entryID(lostBatchKind, id.String()), &since) {
			if err := t.commit(ctx, c.attribute(lostBatchKind, id.String(), since)); err != nil {
				return err
			}
		}
		if deadline := since.Add(lostAfter); c.now().Before(deadline) {
			return corruptf("part of the list of backups in repository %s is damaged: %v; restore the pack from a "+
				"copy, or maintenance deletes the unlisted backups after %s",
				t.store.location, cause, deadline.UTC().Format(time.DateOnly))
		}
		backup.Logf(ctx, "discarding a damaged part of the list of backups: %v", cause)
	}
	if len(c.damaged) == 0 && len(c.batches) < maxBatches {
		return nil
	}
	live := slices.DeleteFunc(slices.Collect(maps.Values(c.entries)), func(e entry) bool { return e.Deleted })
	return t.session(ctx, func(ctx context.Context, w kopia.DirectRepositoryWriter) error {
		// One index has all changes, so they are atomic.
		contents := w.ContentManager()
		contents.DisableIndexFlush(ctx)
		defer contents.EnableIndexFlush(ctx)
		if err := writeBatch(ctx, w, live); err != nil {
			return err
		}
		for _, id := range slices.AppendSeq(c.batches, maps.Keys(c.damaged)) {
			if err := contents.DeleteContent(ctx, id); err != nil {
				return err
			}
		}
		return nil
	})
}
