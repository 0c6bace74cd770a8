package disks

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// CheckRollback returns an error if a guest cannot be rolled back to a snapshot, for example because a disk no longer
// has it.
func (s *Service) CheckRollback(ctx context.Context, id model.VMID, name string) error {
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return err
	}
	snap, ok, err := conf.Snapshot(name)
	if err != nil || !ok {
		return errors.Join(err, errIfNoSnapshot(ok, name))
	}
	if conf.Template() {
		return model.Errorf(model.ErrInvalid, "guest %s is a template and cannot be modified", id)
	}
	if snap.State != "" {
		return model.Errorf(model.ErrBusy, "snapshot '%s' is incomplete (%s); delete it", name, snap.State)
	}
	if err := checkUnlocked(conf, LockRollback); err != nil { // an interrupted rollback may be repeated
		return err
	}
	if err := s.checkQuota(ctx, rollbackQuota(id, conf, name)); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	for _, d := range disksOf(snap.Config) {
		if err := s.checkExclusive(id, d); err != nil {
			return err
		}
		err := s.withCapability(d.volume, "have snapshots", func(snaps storage.Snapshotter) error {
			have, err := ownSnapshots(ctx, snaps, d.volume, name)
			if err == nil && !slices.Contains(have, name) {
				err = noSnapshot(d.volume, name)
			}
			if err != nil {
				return err
			}
			return checkNewest(snaps, d.volume, have[slices.Index(have, name)+1:])
		})
		if err != nil {
			return fmt.Errorf("%s: %w", d.key, err)
		}
	}
	return nil
}

// Rollback restores a guest's disks and configuration from a snapshot. A running guest is stopped first. The guest is
// resumed if the snapshot includes its memory, and otherwise started only if start is set.
func (s *Service) Rollback(ctx context.Context, id model.VMID, name string, start bool, logf Logf) error {
	if err := s.CheckRollback(ctx, id, name); err != nil {
		return err
	}
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return err
	}
	unreserve, err := s.reserve(ctx, rollbackQuota(id, conf, name))
	if err != nil {
		return err
	}
	defer unreserve()
	release, err := s.Arbiters.Of(id).Exclusive(ctx)
	if err != nil {
		return err
	}
	defer release()
	if err := s.prepareRollback(ctx, id, name); err != nil {
		return err
	}
	if ctx.Err() != nil {
		return fmt.Errorf("%w; the guest was not changed", context.Cause(ctx))
	}
	// Stop the guest before writing the lock, because Reconcile completes a rollback whose lock it finds.
	if err := s.stopForRollback(ctx, id, logf); err != nil {
		return err
	}
	err = s.writeCommitLock(ctx, id, "start the rollback", func(conf *pveconf.Guest) error {
		if err := conf.Set("parent", name); err != nil {
			return err
		}
		return conf.Set("lock", LockRollback)
	})
	if err != nil {
		return fmt.Errorf("%w; the guest is stopped", err)
	}
	snap, err := s.finishRollback(ctx, id, logf)
	if err != nil {
		return err
	}
	memory := snap.Config.SavedMemory()
	if memory != nil && qemu.IsProxmoxVEMachine(memory.Machine) {
		logf("WARN: the memory state was saved by Proxmox VE and is incompatible with this node; the disks were " +
			"rolled back and the guest will boot from them")
		memory = nil
	}
	if memory == nil && !start {
		return nil
	}
	if ctx.Err() != nil {
		return fmt.Errorf("the disks were rolled back, but the guest was not started: %w", context.Cause(ctx))
	}
	return s.Guests.Start(ctx, id, memory, logf)
}

// prepareRollback deletes the replication snapshots that are in the way on ZFS while the guest still runs. ZFS refuses
// to delete one that is being sent or held, and that must not leave the guest stopped and locked.
func (s *Service) prepareRollback(ctx context.Context, id model.VMID, name string) error {
	ctx, cancel := storage.WithStallTimeout(ctx, storage.StallTimeout)
	defer cancel()
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return err
	}
	snap, ok, err := conf.Snapshot(name)
	if err != nil || !ok {
		return errors.Join(err, errIfNoSnapshot(ok, name))
	}
	for _, d := range disksOf(snap.Config) {
		err := s.withCapability(d.volume, "have snapshots", func(snaps storage.Snapshotter) error {
			if _, only := snaps.(storage.NewestOnly); !only {
				return nil
			}
			return deleteLaterSyncs(ctx, snaps, d.volume, name)
		})
		if err != nil {
			return fmt.Errorf("%s: %w; the guest was not changed; retry when no program sends or holds the "+
				"volume's snapshots", d.key, err)
		}
	}
	return nil
}

func (s *Service) stopForRollback(ctx context.Context, id model.VMID, logf Logf) error {
	h, err := s.holderOf(id)
	if err != nil || h == nil {
		return err
	}
	logf("stopping the guest for the rollback")
	return h.End(ctx)
}

// finishRollback rolls the stopped guest back to the snapshot that its configuration names as parent. It is idempotent.
// It ignores a cancellation, which would leave disks that are partly old and partly new until Reconcile, shortly
// afterwards, resumes the rollback without a task.
func (s *Service) finishRollback(ctx context.Context, id model.VMID, logf Logf) (snap pveconf.Snapshot, err error) {
	err = runToCompletion(ctx, "a rollback", logf, func(ctx context.Context) (err error) {
		snap, err = s.rollBackDisks(ctx, id, logf)
		return err
	})
	return snap, err
}

func (s *Service) rollBackDisks(ctx context.Context, id model.VMID, logf Logf) (pveconf.Snapshot, error) {
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return pveconf.Snapshot{}, err
	}
	snap, ok, err := conf.Snapshot(conf.Parent())
	if err != nil || !ok {
		return snap, errors.Join(err, errIfNoSnapshot(ok, conf.Parent()))
	}
	for _, d := range disksOf(snap.Config) {
		logf("rolling back %s (%s) to %s", d.key, d.volume, snap.Name)
		storage.Phase(ctx, model.PhaseRollback)
		err := s.withCapability(d.volume, "have snapshots", func(snaps storage.Snapshotter) error {
			if err := deleteLaterSyncs(ctx, snaps, d.volume, snap.Name); err != nil {
				return err
			}
			return snaps.Rollback(ctx, d.volume, snap.Name)
		})
		if err != nil {
			return snap, fmt.Errorf("%s: %w; the guest remains locked because only some of its disks may have been "+
				"rolled back; retry the rollback", d.key, err)
		}
	}
	s.dropCloudInit(ctx, conf, snap.Config, logf)
	return snap, s.unlock(ctx, id, "finish the rollback", func(conf *pveconf.Guest) error {
		if err := conf.Rollback(snap.Name); err != nil {
			return err
		}
		if conf.VMGenID() == "" {
			return nil
		}
		return conf.Set("vmgenid", s.NewUUID()) // tells the guest that it was rolled back
	})
}

// dropCloudInit deletes the cloud-init volumes that the snapshot does not have. They are not kept as unused, and would
// conflict with the next cloud-init drive.
func (s *Service) dropCloudInit(ctx context.Context, conf, snap *pveconf.Guest, logf Logf) {
	drives := conf.Drives()
	if p, err := conf.Pending(); err == nil {
		drives = append(drives, p.Set.Drives()...)
	}
	for _, d := range drives {
		if !d.CDROM || !d.CloudInit() || snap.References(d.Volume) {
			continue
		}
		if err := s.delete(ctx, d.Volume); err != nil {
			logf("WARN: cannot delete volume %s: %v", d.Volume, err)
		}
	}
}

// checkNewest refuses a rollback past later snapshots on a storage that cannot do that, before the guest is stopped.
// Replication snapshots do not count; see deleteLaterSyncs.
func checkNewest(snaps storage.Snapshotter, volume string, later []string) error {
	later = slices.DeleteFunc(slices.Clone(later), snapsync.IsJobSnapshot)
	if _, only := snaps.(storage.NewestOnly); !only || len(later) == 0 {
		return nil
	}
	return model.Errorf(model.ErrInvalid,
		"volume %s can be rolled back only to its most recent snapshot; delete %s first",
		volume, strings.Join(later, ", "))
}
