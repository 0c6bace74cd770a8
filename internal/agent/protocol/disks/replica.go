package disks

import (
	"context"
	"errors"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// SnapshotForSync takes a consistent snapshot of some of a guest's volumes for replication. The snapshot is not
// recorded in the configuration, so the caller must delete it. alsoRun, unless it is nil, runs at the same point in
// time.
//
// A running VM is paused unless there is only one volume to snapshot. The pause is under `lock: snapshot`, so that the
// agent (the per-node daemon) resumes the guest after a restart. A VM's file systems are not flushed, so its snapshot
// is crash-consistent. Those of a container are flushed and frozen. The caller holds the guest's lock, or shares it
// with a backup.
func (s *Service) SnapshotForSync(
	ctx context.Context, id model.VMID, volumes []string, name string, alsoRun func(context.Context) error,
) error {
	quiet := func(string, ...any) {}
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return err
	}
	if err := checkUnlocked(conf, pveconf.LockBackup); err != nil {
		return err
	}
	all := slices.DeleteFunc(disksOf(conf), func(d disk) bool { return !slices.Contains(volumes, d.volume) })
	if len(all) != len(volumes) {
		return model.Errorf(model.ErrBusy, "the disks of guest %s changed during the operation", id)
	}
	h, err := s.holderOf(id)
	if err != nil {
		return err
	}
	// the snapshot of a single volume is consistent by itself
	if alsoRun == nil && (h == nil || len(all) == 1 && vmOf(h) != nil) {
		return s.takeAll(ctx, all, name, quiet)
	}
	if h == nil {
		return model.Errorf(model.ErrBusy, "guest %s has stopped", id)
	}
	take := func() error {
		if err := s.takeAll(ctx, all, name, quiet); err != nil || alsoRun == nil {
			return err
		}
		return alsoRun(ctx)
	}
	if conf.Lock() == pveconf.LockBackup {
		return snapshotDuringBackup(ctx, h, take)
	}
	wasPaused, err := isPaused(ctx, vmOf(h))
	if err != nil {
		return err
	}
	err = s.Files.Edit(ctx, id, "start the snapshot", func(conf *pveconf.Guest) error {
		if err := checkUnlocked(conf); err != nil {
			return err
		}
		return conf.Set("lock", LockSnapshot)
	})
	if err != nil {
		return err
	}
	resume, err := h.pause(ctx)
	if err == nil {
		err = errors.Join(take(), resume())
	}
	if err != nil {
		return errors.Join(err, s.undoSnapshot(ctx, id, h, wasPaused, quiet))
	}
	return s.unlock(ctx, id, "finish the snapshot", func(*pveconf.Guest) error { return nil })
}

// snapshotDuringBackup pauses a guest while take runs, without setting `lock: snapshot`. A VM's pause is recorded like
// the backup's own, and a container thaws by itself when the agent exits.
func snapshotDuringBackup(ctx context.Context, h volumeHolder, take func() error) error {
	if m, ok := h.(machine); ok {
		return m.quiesce(ctx, false, true, func(string, ...any) {}, take)
	}
	resume, err := h.pause(ctx)
	if err != nil {
		return err
	}
	return errors.Join(take(), resume())
}

// deleteLaterSyncs deletes a volume's replication snapshots that are newer than the named one, because some storages
// can roll back only to their newest snapshot.
func deleteLaterSyncs(ctx context.Context, snaps storage.Snapshotter, volume, name string) error {
	all, err := snaps.Snapshots(ctx, volume)
	if err != nil {
		return err
	}
	at := slices.Index(all, name)
	if at < 0 {
		return noSnapshot(volume, name)
	}
	for _, later := range all[at+1:] {
		if snapsync.IsJobSnapshot(later) {
			if err := snaps.DeleteSnapshot(ctx, volume, later); err != nil {
				return err
			}
			storage.ResetStallTimeout(ctx)
		}
	}
	return nil
}

// ownSnapshots lists a volume's snapshots for an operation that discards those later than after, or all of them for "".
// It returns an error if a disk that was kept after a failover depends on them, because the usual advice to delete them
// by hand would destroy that disk.
func ownSnapshots(ctx context.Context, snaps storage.Snapshotter, volume, after string) ([]string, error) {
	if b, ok := snaps.(storage.Brancher); ok {
		if err := b.ReleaseSnapshots(ctx, volume, after); err != nil {
			return nil, err
		}
	}
	return snaps.Snapshots(ctx, volume)
}

func noSnapshot(volume, name string) error {
	return model.Errorf(model.ErrNotFound, "volume %s no longer has snapshot %s", volume, name)
}

// checkNoForeignSnapshots refuses a volume with snapshots that are not in the configuration, such as those of a
// replication job or another program. A base volume has a snapshot of its own, and is accepted.
func (s *Service) checkNoForeignSnapshots(ctx context.Context, id model.VMID, volume string) error {
	drv, err := s.Storage(storageOf(volume))
	if err != nil {
		return err
	}
	snaps, ok := drv.(storage.Snapshotter)
	if !ok || storage.IsBase(volume) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	have, err := ownSnapshots(ctx, snaps, volume, "")
	switch {
	case errors.Is(err, storage.ErrNotFound):
		return nil // an interrupted conversion has already renamed it
	case err != nil || len(have) == 0:
		return err
	case slices.ContainsFunc(have, snapsync.IsJobSnapshot):
		return model.Errorf(model.ErrBusy, "guest %s is replicated; run `sauh replication remove` first", id)
	}
	return model.Errorf(model.ErrInvalid, "unable to create template, because volume %s has snapshots that do not "+
		"belong to the guest; delete %s on the storage first", volume, strings.Join(have, ", "))
}

// isReplica reports whether a volume is the replica of a disk on another node.
func isReplica(ctx context.Context, drv storage.Driver, volume string) bool {
	copies, ok := drv.(storage.Replicator)
	if !ok {
		return false
	}
	l, err := copies.Lineage(ctx, volume)
	return err == nil && l.Replica
}
