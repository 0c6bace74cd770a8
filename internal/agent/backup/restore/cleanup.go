package restore

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/journal"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

const (
	// sweepInterval is how often Run looks for records, and maxBackoff the longest delay before a failed cleanup is
	// retried.
	sweepInterval = 2 * time.Second
	maxBackoff    = 10 * time.Minute
	// activeInterval is how often a restore records that it still runs.
	activeInterval = 10 * time.Second
	// deleteTimeout bounds a deletion that reports no progress. A large volume with snapshots takes minutes.
	deleteTimeout = 10 * time.Minute
)

// Run cleans up after interrupted restores until ctx is done. Call it only after the process table has reattached to
// the running guests.
func (s *Service) Run(ctx context.Context) {
	journal.Replay(ctx, journal.Policy{
		Interval: sweepInterval, MaxBackoff: maxBackoff, Log: s.Log, Warning: "cannot clean up after a restore yet",
	}, func() (jobs []journal.Job) {
		for token, r := range s.abandoned() {
			jobs = append(jobs, journal.Job{
				Name: IncompletePrefix + token, Guest: r.Value.VMID,
				Recover: func(ctx context.Context) error {
					return s.adopt(ctx, token, r)
				},
			})
		}
		return append(jobs, s.records().Jobs(s.recover)...)
	})
}

// recover cleans up after the interrupted restore in e, unless another operation holds the guest's lock.
func (s *Service) recover(ctx context.Context, e journal.Entry[*record]) error {
	if !s.Quorate() || s.Tasks.Locks.IsHeld(e.Guest) {
		return journal.ErrPostponed
	}
	unlock, err := s.Tasks.Locks.TryLock(e.Guest, "cleanup of an interrupted restore")
	if err != nil {
		return journal.ErrPostponed
	}
	defer unlock()
	rec, found, err := e.Get()
	if !found {
		return err
	}
	if rec == nil || rec.Token == "" || rec.VMID != e.Guest {
		return errors.New("the record has no token, or is that of another guest")
	}
	if info, err := os.Stat(e.Path); err == nil && rec.Active.IsZero() {
		rec.Active = info.ModTime()
	}
	return s.cleanUp(ctx, rec, guest.LogTo(s.Log, rec.VMID))
}

// finish cleans up at the end of a task, whether it has succeeded or not.
func (s *Service) finish(ctx context.Context, rec *record, logf guest.Logf) {
	if rec.releaseStorages == nil { // the restore failed before it created anything
		return
	}
	defer rec.releaseStorages()
	if err := s.cleanUp(context.WithoutCancel(ctx), rec, logf); err != nil {
		logf("WARN: the cleanup is incomplete and will be retried: %v", err)
	}
}

// cleanUp deletes the volumes that the outcome of a restore has made obsolete, its placeholder (the empty configuration
// that reserves a new ID) or the temporary guest of a boot test, and then its journal record. The caller holds the
// guest's lock. It is idempotent.
func (s *Service) cleanUp(ctx context.Context, rec *record, logf guest.Logf) error {
	file, err := s.readAndBlockCommit(ctx, rec)
	if err != nil {
		return err
	}
	temporary := rec.isMarkedTemporary(file.Value)
	if temporary {
		// the temporary guest of a boot test has kept writing to the volumes since the task ended
		if rec.releaseStorages == nil && s.Processes.Get(rec.VMID) != nil {
			rec.Active = time.Now()
		}
		if err := s.stopTemporaryGuest(ctx, rec.VMID); err != nil {
			return err
		}
	}
	// Other guests may have attached a volume by now, and the guest itself may be on another node.
	if err := state.AwaitCached(ctx, s.Store, s.Files.Cache, model.VMIDPrefix+rec.VMID.String()); err != nil {
		return err
	}
	conf := &pveconf.Guest{}
	if g, err := s.Files.Owner(rec.VMID); err == nil && !temporary {
		if g.Err != nil {
			return g.Err
		}
		conf = g.Config
	}
	if !rec.Decided {
		rec.resolveOutcome(file.Value, conf)
		if err := s.save(rec); err != nil {
			logf("cannot update the record of the restore: %v", err) // deleting volumes may free the space for it
		}
	}
	err = errors.Join(s.deleteVolumes(ctx, rec, conf, logf), s.deleteSnapshots(ctx, rec, conf))
	if temporary {
		err = errors.Join(err, s.removeTemporaryGuest(ctx, rec.VMID, file, err != nil))
	}
	if err != nil {
		return err
	}
	return s.deleteRecord(ctx, rec)
}

// readAndBlockCommit returns the guest's configuration file on this node. If the restore's commit transaction may still
// be in flight, it rewrites the file unchanged, so that the commit fails its revision check.
func (s *Service) readAndBlockCommit(ctx context.Context, rec *record) (store.KV, error) {
	file, err := state.ReadGuestFile(ctx, s.Store, s.Node, rec.VMID)
	if err == nil && file.ModRevision != 0 && rec.Digest != "" && !rec.Decided {
		file.ModRevision, err = s.Store.Txn(ctx, store.Txn{
			If:   []store.Cond{{Key: file.Key, Revision: file.ModRevision}},
			Then: []store.Op{store.Put(file.Key, file.Value)},
		})
	}
	return file, state.WriteError("look up guest "+rec.VMID.String(), err)
}

// resolveOutcome determines whether the restore was committed, and leaves in the record only the volumes to delete: the
// old ones if it was, and the new ones otherwise.
func (r *record) resolveOutcome(file []byte, conf *pveconf.Guest) {
	r.Decided = true
	if r.Digest != "" && (r.Digest == pveconf.Digest(file) || slices.ContainsFunc(volumesOf(conf), r.isNew)) {
		r.New = nil
	} else {
		r.Obsolete, r.Kept = nil, nil
	}
}

// volumesOf lists the volumes of a guest, including unused and pending ones and those of its snapshots.
func volumesOf(conf *pveconf.Guest) []string {
	return slices.Compact(slices.Sorted(slices.Values(append(pending.Volumes(conf), conf.KeptVolumes()...))))
}

// deleteVolumes deletes the record's volumes, except those that conf or another guest names.
func (s *Service) deleteVolumes(ctx context.Context, rec *record, conf *pveconf.Guest, logf guest.Logf) error {
	created, err := s.findNewVolumes(ctx, rec)
	errs := []error{err}
	for _, id := range slices.Concat(created, rec.Obsolete) {
		if conf.References(id) || s.Volumes.UserOf(id, rec.VMID) != "" {
			continue
		}
		remove := func(ctx context.Context, d storage.Driver) error {
			if why, err := s.reasonToKeep(ctx, rec, d, id); err != nil {
				return err
			} else if why != "" {
				logf("WARN: keeping volume %s, because %s; if it is not needed, run `sauh storage free %[1]s`", id, why)
				return storage.ErrNotFound
			}
			return d.Delete(ctx, id)
		}
		switch err := s.onStorage(ctx, id, remove); {
		case err == nil:
			logf("deleted volume %s", id)
		case !errors.Is(err, storage.ErrNotFound):
			errs = append(errs, fmt.Errorf("delete volume %s: %w", id, err))
		}
	}
	return errors.Join(errs...)
}

// reasonToKeep returns a reason to suspect that the volume now under this ID is not the one in the record, or "" if it
// is safe to delete. A volume's identity is a value that distinguishes it from a later volume with the same name.
func (s *Service) reasonToKeep(ctx context.Context, rec *record, d storage.Driver, id string) (string, error) {
	identity, known := rec.Identities[id]
	evidence := storages.ByName
	switch {
	case !known && d.Features().Shared:
		return "the restore ended before it had identified it", nil
	case identity == "" && rec.releaseStorages != nil: // the task still runs, so the name is enough
		return "", nil
	case known:
		evidence = storages.ByIdentity
		if replaced, err := s.Storages.IsReplaced(ctx, id, identity); replaced || err != nil {
			return "it may be another one of the same name", err
		}
	}
	if rec.Active.IsZero() { // the task still runs, or ran on another node
		return "", nil
	}
	if foreign, err := s.Storages.IsForeign(ctx, id, rec.Active, evidence); foreign || err != nil {
		return "it may have been written since the restore ended", err
	}
	return "", nil
}

// isOverwritten reports whether a new volume on shared storage has changed its size since the task ended, for example
// because a user copied another image over its file. It logs that such a volume is kept.
func (s *Service) isOverwritten(rec *record, v storage.Volume) bool {
	if size, listed := rec.Shared[v.ID]; rec.releaseStorages != nil || !listed || v.Size == size {
		return false
	}
	s.Log.Warn("keeping a volume of an interrupted restore, because its size has changed", "volume", v.ID)
	return true
}

// findNewVolumes returns the IDs of the record's new volumes that exist.
func (s *Service) findNewVolumes(ctx context.Context, rec *record) (ids []string, failed error) {
	var listed []string
	for _, short := range rec.New {
		name, _ := state.VolumeStorage(short)
		if slices.Contains(listed, name) {
			continue
		}
		listed = append(listed, name)
		err := s.onStorage(ctx, short, func(ctx context.Context, d storage.Driver) error {
			ctx, cancel := context.WithTimeout(ctx, s.Storages.Timeout())
			defer cancel()
			all, err := d.List(ctx)
			for _, v := range all {
				if !s.isOverwritten(rec, v) && v.VMID == rec.VMID && rec.isNew(v.ID) {
					ids = append(ids, v.ID)
				}
			}
			return err
		})
		if err != nil && !errors.Is(err, storage.ErrNotFound) {
			failed = errors.Join(failed, fmt.Errorf("list storage %s: %w", name, err))
		}
	}
	return ids, failed
}

// deleteSnapshots removes the old guest's snapshots from the volumes that are kept as unused.
func (s *Service) deleteSnapshots(ctx context.Context, rec *record, conf *pveconf.Guest) (failed error) {
	for _, id := range rec.Kept {
		for _, name := range rec.Snapshots {
			if _, recreated, _ := conf.Snapshot(name); recreated || pending.UsedBy(conf, id) != "" ||
				!conf.References(id) {
				continue
			}
			err := s.onStorage(ctx, id, func(ctx context.Context, d storage.Driver) error {
				if snapshots, ok := d.(storage.Snapshotter); ok {
					return snapshots.DeleteSnapshot(ctx, id, name)
				}
				return nil
			})
			if err != nil && !errors.Is(err, storage.ErrNotFound) && !errors.Is(err, model.ErrInvalid) {
				failed = errors.Join(failed, fmt.Errorf("delete snapshot %s of volume %s: %w", name, id, err))
			}
		}
	}
	return failed
}

// onStorage calls f with the driver of a volume's storage. It fails if the storage is unresponsive, so that a hung
// storage does not keep the guest locked.
func (s *Service) onStorage(ctx context.Context, id string, f func(context.Context, storage.Driver) error) error {
	name, _ := state.VolumeStorage(id)
	drv, err := s.Storages.Responding(ctx, name)
	if err != nil {
		return err
	}
	ctx, stop := storage.WithStallTimeout(ctx, deleteTimeout)
	defer stop()
	return f(ctx, drv)
}

// stopTemporaryGuest stops the temporary guest of a boot test.
func (s *Service) stopTemporaryGuest(ctx context.Context, id model.VMID) error {
	p := s.Processes.Get(id)
	if p == nil {
		return s.Processes.Unknown(id)
	}
	ctx, cancel := context.WithTimeout(ctx, guest.ShutdownTimeout)
	defer cancel()
	if err := p.Stop(ctx, guest.QuitTimeout); err != nil {
		return err
	}
	return p.WaitCleaned(ctx)
}

// removeTemporaryGuest deletes a placeholder or a temporary guest. Permissions and firewall rules that were prepared
// for its ID stay. leftovers means that some of its volumes remain. The ID is then marked as deleted, so that a pool's
// user cannot get those volumes by creating a guest with it.
func (s *Service) removeTemporaryGuest(ctx context.Context, id model.VMID, file store.KV, leftovers bool) error {
	keys := []string{file.Key, model.VMIDPrefix + id.String(), model.DeletedKey(id)}
	err := state.EditKeys(ctx, s.Store, "remove guest "+id.String(), keys, func(old [][]byte) ([][]byte, error) {
		switch {
		case !slices.Equal(old[0], file.Value):
			return nil, errChanged(id)
		case leftovers:
			return [][]byte{nil, nil, model.WithDeleted(old[2], id)}, nil
		}
		return [][]byte{nil, nil, old[2]}, nil
	})
	if err == nil {
		s.Forget(id)
	}
	return err
}
