package syncrep

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
	"sauh.dev/sauh/internal/storage"
)

// catchUpWindow is how soon after a slow deletion of the fallback a resync counts as its consequence. The primary
// retries at least this often.
const catchUpWindow = 2 * lastRetry

// fallback is the snapshot that keeps the last consistent state of a guest's replicas while a resync overwrites them.
type fallback struct {
	// Name is random, so no snapshot of the guest has it. It is "" if there is no fallback.
	Name    string   `json:"name"`
	Volumes []string `json:"volumes"`
	// Complete says that each of the volumes has the snapshot.
	Complete bool `json:"complete"`
}

// IsZero omits it from the marker.
func (f *fallback) IsZero() bool { return f.Name == "" }

// HasFallback reports whether a failover to this node in the middle of a resync would return the guest's replicas to
// the state in which they were last in sync. Otherwise they mix old and new blocks.
func (s *Service) HasFallback(id model.VMID) bool {
	m, err := s.marker(id)
	return err == nil && m.Fallback.Complete
}

// prepareFallback is called before a resync, while the replicas are closed.
func (s *Service) prepareFallback(ctx context.Context, e *entry, m marker, r replica.Record, disks []wantedDisk) error {
	if r.Synchronous.Partial && m.Fallback.Complete && replica.NeedsFallback(r, s.Node) {
		return nil
	}
	// Deleting another fallback would hold up the writes again, and cause the next resync.
	catchingUp := time.Since(e.slowDeletion) < catchUpWindow
	e.slowDeletion = time.Time{}
	if err := s.dropFallback(ctx, e, m); err != nil || catchingUp || !replica.Consistent(r) {
		return err
	}
	if err := s.takeFallback(ctx, e, m, r, disks); err != nil {
		s.Log.Warn("the replica is resynced without a consistent copy to fall back to", "vmid", e.id, "err", err)
		return s.dropFallback(ctx, e, m)
	}
	return nil
}

func (s *Service) takeFallback(ctx context.Context, e *entry, m marker, r replica.Record, disks []wantedDisk) error {
	f := fallback{Name: "resync_" + strings.ToLower(rand.Text()[:12])}
	for _, d := range disks {
		if !slices.Contains(r.Volumes, d.Volume) { // a failover omits a disk that was added since
			continue
		}
		if id := m.Volumes[d.Volume]; id == "" || id != r.Synchronous.Replicas[d.Volume] {
			return fmt.Errorf("the replica of %s has been deleted", d.Volume)
		}
		snaps, err := s.snapshotter(d.Volume)
		if err == nil {
			_, err = snaps.SnapshotMaker(ctx, d.Volume)
		}
		if err != nil {
			return err
		}
		f.Volumes = append(f.Volumes, d.Volume)
	}
	*m.Fallback, e.noFallback = f, false
	err := s.save(e.id, m)
	for _, volume := range f.Volumes {
		if err == nil {
			err = s.changeSnapshot(ctx, e, volume, f.Name, true)
			storage.Advanced(ctx)
		}
	}
	if err != nil {
		return err
	}
	m.Fallback.Complete = true
	return s.save(e.id, m)
}

// dropFallback deletes the fallback, if there is one. It is idempotent.
func (s *Service) dropFallback(ctx context.Context, e *entry, m marker) error {
	f := m.Fallback
	if f.Name == "" {
		return nil
	}
	ctx, cancel := storage.WhileAdvancing(ctx, storage.StallTimeout)
	defer cancel()
	interrupted := !f.Complete
	f.Complete = false
	if err := s.save(e.id, m); err != nil {
		return err
	}
	for _, volume := range f.Volumes {
		if m.Volumes[volume] == "" { // it was deleted with its snapshots
			continue
		}
		err := s.changeSnapshot(ctx, e, volume, f.Name, false)
		if err == nil && interrupted && e.served == nil {
			s.freeLeakedClusters(ctx, volume)
		}
		if err != nil && !errors.Is(err, storage.ErrNotFound) {
			return fmt.Errorf("delete snapshot %s of %s: %w", f.Name, volume, err)
		}
		storage.Advanced(ctx)
	}
	*f = fallback{}
	return s.save(e.id, m)
}

// freeLeakedClusters repairs the reference counts that an interrupted snapshot operation leaves in a qcow2 image.
func (s *Service) freeLeakedClusters(ctx context.Context, volume string) {
	drv, err := s.driver(volume)
	if err != nil {
		return
	}
	path, format, err := drv.File(ctx, volume)
	if err == nil && format == storage.QCOW2 {
		err = storage.QemuImg(ctx, io.Discard, "check", "-q", "-f", "qcow2", "-r", "leaks", path)
	}
	if err != nil {
		s.Log.Warn("cannot free the space of an incomplete snapshot", "volume", volume, "err", err)
	}
}

// restoreFallback returns closed replicas that mix old and new blocks to their fallback, if they have one. It may be
// repeated until that is dropped.
func (s *Service) restoreFallback(ctx context.Context, id model.VMID, m marker, r replica.Record) error {
	if !m.Fallback.Complete || !r.Synchronous.Partial || !replica.NeedsFallback(r, s.Node) {
		return nil
	}
	if err := s.rollBack(ctx, m); err != nil {
		return err
	}
	s.logf(id, "the interrupted resync is undone; the disks are as they were when the replica was last in sync")
	return nil
}

// rollBack returns closed replicas to their fallback, which is complete.
func (s *Service) rollBack(ctx context.Context, m marker) error {
	f := m.Fallback
	ctx, cancel := storage.WhileAdvancing(ctx, storage.StallTimeout)
	defer cancel()
	for _, volume := range f.Volumes {
		if m.Volumes[volume] == "" {
			continue
		}
		snaps, err := s.snapshotter(volume)
		if err == nil {
			err = snaps.Rollback(ctx, volume, f.Name)
		}
		if err != nil {
			return fmt.Errorf("return %s to its state before the interrupted resync: %w", volume, err)
		}
		storage.Advanced(ctx)
	}
	return nil
}

// cleanFallback deletes a fallback that the record no longer needs.
func (s *Service) cleanFallback(ctx context.Context, e *entry) {
	if e.noFallback || time.Now().Before(e.fallbackDue) || replica.NeedsFallback(s.cached(e.id), s.Node) {
		return
	}
	m, err := s.marker(e.id)
	if err == nil && m.Fallback.Name != "" {
		var r record
		if r, err = s.read(ctx, e.id); err == nil && replica.NeedsFallback(r.Record, s.Node) {
			return
		} else if err == nil {
			err = s.endFallback(ctx, e, m, r)
		}
	}
	if e.noFallback = err == nil; err != nil && ctx.Err() == nil {
		e.fallbackDue = time.Now().Add(maintainInterval)
		s.Log.Warn("cannot delete the snapshot that a resync has left; will retry", "vmid", e.id, "err", err)
	}
}

// endFallback deletes the fallback. If the job was removed during a resync, the replicas that it has left return to
// the fallback first, because they mix old and new blocks.
func (s *Service) endFallback(ctx context.Context, e *entry, m marker, r record) error {
	replicated := slices.ContainsFunc(s.jobs(), func(j pveconf.Replication) bool {
		return j.Guest == e.id && j.Remove == ""
	})
	if m.Fallback.Complete && r.revision == 0 && !replicated {
		err := s.fence(ctx, e)
		if err == nil {
			err = s.rollBack(ctx, m)
		}
		if err != nil && !errors.Is(err, storage.ErrNotFound) {
			return err
		}
	}
	blocksWrites := e.served != nil && slices.ContainsFunc(e.served.disks, func(d wantedDisk) bool {
		return d.Format == storage.QCOW2
	})
	began := time.Now()
	err := s.dropFallback(ctx, e, m)
	if blocksWrites && time.Since(began) > s.Timeout/2 {
		e.slowDeletion = time.Now()
	}
	return err
}
