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

// skipFallbackWindow is how long after a slow deletion of the fallback snapshot a new resync is assumed to be caused by
// that deletion, and so gets no fallback. It is twice the longest time between the primary's attempts to reconnect.
const skipFallbackWindow = 2 * maxBackoff

// fallback describes the snapshot that this node takes of a guest's replicas before a resync. A resync overwrites them
// in place, so they mix old and new blocks until it completes. If the guest fails over meanwhile, they are rolled back
// to this snapshot. It is stored in the guest's [manifest], the local file that lists its replicas.
type fallback struct {
	// Name is the snapshot's name, or "" if there is no fallback. It is random, so it cannot collide with the name of
	// one of the guest's snapshots.
	Name    string   `json:"name"`
	Volumes []string `json:"volumes"`
	// Complete is set while all of Volumes have the snapshot. It is unset during its creation and deletion.
	Complete bool `json:"complete"`
}

// IsZero reports whether there is no fallback, in which case it is omitted from the manifest's JSON.
func (f *fallback) IsZero() bool { return f.Name == "" }

// HasFallback reports whether a failover to this node in the middle of a resync would return the guest's replicas to
// the state in which they were last in sync. Otherwise they mix old and new blocks.
func (s *Service) HasFallback(id model.VMID) bool {
	m, err := s.readManifest(id)
	return err == nil && m.Fallback.Complete
}

// prepareFallback is called before a resync, while the replicas are not exported. It keeps the fallback of an
// interrupted resync, and otherwise replaces it with a new one if the replicas are consistent. r is the job's state in
// the store. If the snapshot cannot be taken, the resync proceeds without one.
func (s *Service) prepareFallback(ctx context.Context, e *entry, m manifest, r replica.Record, disks []diskSpec) error {
	if r.Synchronous.Partial && m.Fallback.Complete && replica.NeedsFallback(r, s.Node) {
		return nil
	}
	// Deleting a qcow2 snapshot blocks writes, and a slow deletion can make the replica stale. If that has caused this
	// resync, take no new snapshot: its deletion would cause the next resync, and so on.
	causedByDeletion := time.Since(e.lastSlowDeletion) < skipFallbackWindow
	e.lastSlowDeletion = time.Time{}
	if err := s.deleteFallback(ctx, e, m); err != nil || causedByDeletion || !replica.Consistent(r) {
		return err
	}
	if err := s.createFallback(ctx, e, m, r, disks); err != nil {
		s.Log.Warn("the replica is resynced without a consistent copy to fall back to", "vmid", e.id, "err", err)
		return s.deleteFallback(ctx, e, m)
	}
	return nil
}

func (s *Service) createFallback(ctx context.Context, e *entry, m manifest, r replica.Record, disks []diskSpec) error {
	f := fallback{Name: "resync_" + strings.ToLower(rand.Text()[:12])}
	for _, d := range disks {
		// the disk was added after the replica was last in sync, and a failover omits it
		if !slices.Contains(r.Volumes, d.Volume) {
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
	err := s.saveManifest(e.id, m)
	for _, volume := range f.Volumes {
		if err == nil {
			err = s.changeSnapshot(ctx, e, volume, f.Name, true)
			storage.ResetStallTimeout(ctx)
		}
	}
	if err != nil {
		return err
	}
	m.Fallback.Complete = true
	return s.saveManifest(e.id, m)
}

// deleteFallback deletes the fallback snapshot from all volumes and from the manifest, if there is one. It is
// idempotent.
func (s *Service) deleteFallback(ctx context.Context, e *entry, m manifest) error {
	f := m.Fallback
	if f.Name == "" {
		return nil
	}
	ctx, cancel := storage.WithStallTimeout(ctx, storage.StallTimeout)
	defer cancel()
	interrupted := !f.Complete
	f.Complete = false
	if err := s.saveManifest(e.id, m); err != nil {
		return err
	}
	for _, volume := range f.Volumes {
		if m.Volumes[volume] == "" { // the replica has been deleted, together with its snapshots
			continue
		}
		err := s.changeSnapshot(ctx, e, volume, f.Name, false)
		if err == nil && interrupted && e.server == nil {
			s.freeLeakedClusters(ctx, volume)
		}
		if err != nil && !errors.Is(err, storage.ErrNotFound) {
			return fmt.Errorf("delete snapshot %s of %s: %w", f.Name, volume, err)
		}
		storage.ResetStallTimeout(ctx)
	}
	*f = fallback{}
	return s.saveManifest(e.id, m)
}

// freeLeakedClusters repairs the reference counts that an interrupted snapshot operation leaves in a qcow2 image.
func (s *Service) freeLeakedClusters(ctx context.Context, volume string) {
	drv, err := s.driver(volume)
	if err != nil {
		return
	}
	image, err := drv.Attach(ctx, volume)
	if err == nil && image.Format == storage.QCOW2 {
		err = storage.QemuImg(ctx, io.Discard, "check", "-q", "-f", "qcow2", "-r", "leaks", image.Path)
	}
	if err != nil {
		s.Log.Warn("cannot free the space of an incomplete snapshot", "volume", volume, "err", err)
	}
}

// undoInterruptedResync rolls the replicas back to their fallback snapshot, if a resync was interrupted and the
// snapshot is complete. The replicas must not be exported. It can be repeated until the snapshot is deleted.
func (s *Service) undoInterruptedResync(ctx context.Context, id model.VMID, m manifest, r replica.Record) error {
	if !m.Fallback.Complete || !r.Synchronous.Partial || !replica.NeedsFallback(r, s.Node) {
		return nil
	}
	if err := s.rollBackToFallback(ctx, m); err != nil {
		return err
	}
	s.logf(id, "the interrupted resync is undone; the disks are as they were when the replica was last in sync")
	return nil
}

// rollBackToFallback rolls the replicas back to the fallback snapshot. The snapshot must be complete, and the replicas
// must not be exported.
func (s *Service) rollBackToFallback(ctx context.Context, m manifest) error {
	f := m.Fallback
	ctx, cancel := storage.WithStallTimeout(ctx, storage.StallTimeout)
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
		storage.ResetStallTimeout(ctx)
	}
	return nil
}

// reconcileFallback is called periodically. It calls deleteUnneededFallback if there is a fallback snapshot that the
// job's state no longer requires, for example because the replica is in sync again.
func (s *Service) reconcileFallback(ctx context.Context, e *entry) {
	if e.noFallback || time.Now().Before(e.nextFallbackCheck) || replica.NeedsFallback(s.cachedRecord(e.id), s.Node) {
		return
	}
	m, err := s.readManifest(e.id)
	if err == nil && m.Fallback.Name != "" {
		var r record
		if r, err = s.readRecord(ctx, e.id); err == nil && replica.NeedsFallback(r.Record, s.Node) {
			return
		} else if err == nil {
			err = s.deleteUnneededFallback(ctx, e, m, r)
		}
	}
	if e.noFallback = err == nil; err != nil && ctx.Err() == nil {
		e.nextFallbackCheck = time.Now().Add(maintainInterval)
		s.Log.Warn("cannot delete the snapshot that a resync has left; will retry", "vmid", e.id, "err", err)
	}
}

// deleteUnneededFallback calls deleteFallback, and records whether that blocked writes for long. If the job was removed
// during a resync, it first rolls the remaining replicas back to the snapshot, because they mix old and new blocks.
func (s *Service) deleteUnneededFallback(ctx context.Context, e *entry, m manifest, r record) error {
	hasJob := slices.ContainsFunc(s.jobs(), func(j pveconf.Replication) bool {
		return j.Guest == e.id && j.Remove == ""
	})
	if m.Fallback.Complete && r.revision == 0 && !hasJob {
		err := s.closeReplicas(ctx, e)
		if err == nil {
			err = s.rollBackToFallback(ctx, m)
		}
		if err != nil && !errors.Is(err, storage.ErrNotFound) {
			return err
		}
	}
	blocksWrites := e.server != nil && slices.ContainsFunc(e.server.disks, func(d diskSpec) bool {
		return d.Format == storage.QCOW2
	})
	began := time.Now()
	err := s.deleteFallback(ctx, e, m)
	if blocksWrites && time.Since(began) > s.Timeout/2 {
		e.lastSlowDeletion = time.Now()
	}
	return err
}
