package disks

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qga"
)

// SnapshotRequest describes a new snapshot.
type SnapshotRequest struct {
	Name        string
	Description string
	Memory      bool // include the memory of a running guest
}

// CheckSnapshot returns an error if the snapshot cannot be taken.
func (s *Service) CheckSnapshot(ctx context.Context, id model.VMID, r SnapshotRequest) error {
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return err
	}
	if err := checkUnlocked(conf); err != nil {
		return err
	}
	if conf.Template() {
		return model.Errorf(model.ErrInvalid, "guest %s is a template and cannot have snapshots", id)
	}
	if r.Memory && conf.Kind() == model.CT {
		return model.Invalidf("vmstate", "the snapshot of a container cannot include its memory")
	}
	if err := checkOnlyVolumes(id, conf); err != nil {
		return err
	}
	if err := conf.Clone().AddSnapshot(r.Name, s.Now(), r.Description); err != nil {
		return err
	}
	by, err := s.snapshotMakers(ctx, conf)
	if err != nil {
		return err
	}
	if err := s.checkMounts(id, conf, by); err != nil {
		return err
	}
	return s.checkNameFree(ctx, conf, r.Name)
}

// checkNameFree refuses a name that a volume already uses for a snapshot outside the configuration. Undoing the new
// snapshot would delete that one.
func (s *Service) checkNameFree(ctx context.Context, conf *pveconf.Guest, name string) error {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	for _, d := range disksOf(conf) {
		err := s.withCapability(d.volume, "have snapshots", func(snaps storage.Snapshotter) error {
			have, err := snaps.Snapshots(ctx, d.volume)
			if err == nil && slices.Contains(have, name) {
				err = model.Errorf(storage.ErrExists,
					"volume %s already has a snapshot '%s' that does not belong to the guest; use another name",
					d.volume, name)
			}
			return err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", d.key, err)
		}
	}
	return nil
}

// snapshotMakers returns, for each disk, whether QEMU or the storage driver takes its snapshots while the guest runs.
func (s *Service) snapshotMakers(ctx context.Context, conf *pveconf.Guest) (map[string]storage.Maker, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	by := map[string]storage.Maker{}
	for _, d := range disksOf(conf) {
		err := s.withCapability(d.volume, "have snapshots", func(snaps storage.Snapshotter) (err error) {
			by[d.key], err = snaps.SnapshotMaker(ctx, d.volume)
			return err
		})
		var raw *storage.FormatError
		switch {
		case errors.As(err, &raw):
			return nil, model.Errorf(model.ErrInvalid,
				"%s: %v with `%s disk move %s %s --storage %s --format qcow2 --delete`",
				d.key, raw, conf.Kind().Command(), raw.VMID, d.key, storageOf(d.volume))
		case err != nil:
			return nil, fmt.Errorf("%s: %w", d.key, err)
		}
	}
	return by, nil
}

// Snapshot takes a consistent snapshot of all disks of a guest, and of its memory if that is requested and the guest is
// running. Without the memory, a guest agent first freezes the file systems. After an error or a cancellation, the
// snapshot is removed.
func (s *Service) Snapshot(ctx context.Context, id model.VMID, r SnapshotRequest, logf Logf) error {
	if err := s.CheckSnapshot(ctx, id, r); err != nil {
		return err
	}
	h, err := s.holderOf(id)
	if err != nil {
		return err
	}
	if err := s.CheckResponsive(ctx, id); err != nil {
		return err
	}
	wasPaused, err := isPaused(ctx, vmOf(h))
	if err != nil {
		return err
	}
	err = s.Files.Edit(ctx, id, "start the snapshot", func(conf *pveconf.Guest) error {
		if err := checkUnlocked(conf); err != nil {
			return err
		}
		if err := conf.AddSnapshot(r.Name, s.Now(), r.Description); err != nil {
			return err
		}
		return conf.Set("lock", LockSnapshot)
	})
	if err != nil {
		return err
	}
	if err = s.takeSnapshot(ctx, id, r, h, wasPaused, logf); err == nil {
		err = context.Cause(ctx) // the last step may have run to completion despite a cancellation
	}
	if err == nil {
		err = s.unlock(ctx, id, "finish the snapshot", func(conf *pveconf.Guest) error {
			return conf.CommitSnapshot(r.Name)
		})
	}
	if err != nil {
		logf("rolling back: %v", err)
		return errors.Join(err, s.undoSnapshot(ctx, id, h, wasPaused, logf))
	}
	return nil
}

// takeSnapshot creates the snapshots of the disks, and saves the memory if requested.
func (s *Service) takeSnapshot(
	ctx context.Context, id model.VMID, r SnapshotRequest, h volumeHolder, wasPaused bool, logf Logf,
) error {
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return err
	}
	by, err := s.snapshotMakers(ctx, conf)
	if err != nil {
		return err
	}
	all := disksOf(conf)
	storage.Phase(ctx, model.PhaseSnapshot)
	if h == nil {
		err := runStep(ctx, logf, func(ctx context.Context) error {
			if s.replicates(id) {
				s.Synchronous.Snapshot(ctx, id, r.Name, logf)
			}
			return nil
		})
		if err != nil {
			return err
		}
		return s.takeEach(ctx, all, r.Name, logf, func(disk) bool { return true })
	}
	p := vmOf(h)
	if p == nil {
		ctx, release := s.prepareSnapshots(ctx, all)
		defer release()
		logf("freezing the container's file systems")
		return s.takePaused(ctx, h, all, by, r.Name, logf)
	}
	m := machine{p}
	if !r.Memory {
		defer freeze(ctx, conf, p, logf)()
		return s.takeRunning(ctx, m, all, by, r.Name, logf)
	}
	memory, err := s.allocateMemoryVolume(ctx, id, conf, p, r.Name, "", func(
		conf *pveconf.Guest, m pveconf.SavedMemory,
	) error {
		return conf.EditSnapshot(r.Name, func(c *pveconf.Guest) error { return c.SetSavedMemory(m) })
	})
	if err != nil {
		return err
	}
	err = s.saveMemory(ctx, p, wasPaused, memory, logf, func(ctx context.Context) error {
		storage.Phase(ctx, model.PhaseSnapshot)
		return s.takeConsistent(ctx, m, all, by, r.Name, logf)
	})
	if err == nil {
		err = m.restoreRunState(context.WithoutCancel(ctx), wasPaused)
	}
	if err != nil {
		return err
	}
	return s.syncMemory(ctx, memory)
}

// takeAll snapshots the disks through their storage drivers, one after another.
func (s *Service) takeAll(ctx context.Context, all []disk, name string, logf Logf) error {
	ctx, cancel := storage.WithStallTimeout(ctx, storage.StallTimeout)
	defer cancel()
	for _, d := range all {
		logf("creating snapshot of %s (%s)", d.key, d.volume)
		err := s.withCapability(d.volume, "have snapshots", func(snaps storage.Snapshotter) error {
			return snaps.Snapshot(ctx, d.volume, name)
		})
		if err != nil {
			return fmt.Errorf("%s: %w", d.key, err)
		}
		storage.ResetStallTimeout(ctx)
	}
	return nil
}

// takeEach is like takeAll, but can be cancelled between the disks. The snapshot of a disk for which mustFinish returns
// true is not interrupted: a killed qemu-img would leak the clusters that it has counted.
func (s *Service) takeEach(ctx context.Context, all []disk, name string, logf Logf, mustFinish func(disk) bool) error {
	for _, d := range all {
		take := func(ctx context.Context) error { return s.takeAll(ctx, []disk{d}, name, logf) }
		err := context.Cause(ctx)
		switch {
		case err != nil:
		case mustFinish(d):
			err = runStep(ctx, logf, take)
		default:
			err = take(ctx)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// takeRunning snapshots a running VM. QEMU takes its snapshots in one transaction, so the guest is paused only if a
// driver or a synchronous replica takes some too.
func (s *Service) takeRunning(
	ctx context.Context, m machine, all []disk, by map[string]storage.Maker, name string, logf Logf,
) error {
	byDriver := slices.ContainsFunc(all, func(d disk) bool { return by[d.key] == storage.ByDriver })
	if !byDriver && !s.replicates(m.Spec().VMID) {
		return s.takeConsistent(ctx, m, all, by, name, logf)
	}
	return s.takePaused(ctx, m, all, by, name, logf)
}

// takePaused takes the snapshots while the guest's writes are held back.
func (s *Service) takePaused(
	ctx context.Context, h volumeHolder, all []disk, by map[string]storage.Maker, name string, logf Logf,
) error {
	resume, err := h.pause(ctx)
	if err != nil {
		return err
	}
	return errors.Join(s.takeConsistent(ctx, h, all, by, name, logf), resume())
}

// takeConsistent takes the snapshots. They are consistent only if the guest writes nothing, or QEMU takes them all.
func (s *Service) takeConsistent(
	ctx context.Context, h volumeHolder, all []disk, by map[string]storage.Maker, name string, logf Logf,
) error {
	var byQEMU, byDriver []disk
	for _, d := range all {
		if by[d.key] == storage.ByQEMU && h.hasWritable(d) {
			byQEMU = append(byQEMU, d)
		} else {
			byDriver = append(byDriver, d)
		}
	}
	if s.replicates(h.guest()) {
		s.Synchronous.Snapshot(ctx, h.guest(), name, logf)
	}
	if len(byQEMU) > 0 {
		if err := s.suspendReplication(ctx, h); err != nil {
			return err
		}
		logf("creating QEMU snapshot of %d disks", len(byQEMU))
		err := runStep(ctx, logf, func(ctx context.Context) error { return h.snapshotImages(ctx, name, byQEMU) })
		if err != nil {
			return err
		}
	}
	// The guest is paused during a storage driver's snapshot, so a cancellation interrupts those instead of waiting.
	return s.takeEach(ctx, byDriver, name, logf, func(d disk) bool { return by[d.key] == storage.ByQEMU })
}

// freeze freezes the guest's file systems if its guest agent is enabled for that. If the guest agent does not respond,
// the snapshot is still taken, and is crash-consistent.
func freeze(ctx context.Context, conf *pveconf.Guest, p Process, logf Logf) (end func()) {
	if !mayFreeze(conf, p) {
		return func() {}
	}
	resume := suspendThaws(p)
	if !tryFreeze(ctx, agentOf(p), logf) {
		return resume
	}
	return func() {
		defer resume()
		thaw(ctx, p, logf)
	}
}

func mayFreeze(conf *pveconf.Guest, p Process) bool {
	return conf.Agent() && conf.AgentOptions().FreezeFS && p.Spec().GuestAgent
}

// tryFreeze asks the guest agent to freeze the file systems. It gives up soon after the guest stops writing, however
// long ctx lasts. It reports whether the file systems may be frozen.
func tryFreeze(ctx context.Context, agent *qga.Client, logf Logf) bool {
	short, cancel := context.WithTimeout(ctx, qga.DefaultTimeout)
	err := agent.Ping(short)
	cancel()
	if err != nil {
		logf("WARN: cannot freeze guest file systems: %v", err)
		return false
	}
	if n, err := agent.Freeze(ctx); err != nil {
		logf("WARN: cannot freeze guest file systems: %v", err)
	} else {
		logf("froze %d guest file systems", n)
	}
	return true
}

// undoSnapshot removes the snapshots that the configuration lists as being prepared. It is idempotent.
func (s *Service) undoSnapshot(ctx context.Context, id model.VMID, h volumeHolder, wasPaused bool, logf Logf) error {
	ctx, cancel := storage.WithStallTimeout(context.WithoutCancel(ctx), storage.StallTimeout)
	defer cancel()
	if c, ok := h.(container); ok {
		if err := c.thaw(ctx); err != nil {
			return err
		}
	}
	if p := vmOf(h); p != nil {
		// waiting for QEMU here would block every other operation on the guest
		if _, err := (machine{p}).statusWithTimeout(ctx); err != nil {
			return fmt.Errorf("%w; guest %s is unlocked when QEMU responds again, or stop it with "+
				"`sauh vm stop %[2]s --skiplock`", err, id)
		}
		if err := (machine{p}).restoreRunState(ctx, wasPaused); err != nil {
			return err
		}
	}
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return err
	}
	all, err := conf.Snapshots()
	if err != nil {
		return err
	}
	for _, snap := range all {
		if snap.State != pveconf.SnapshotPrepare {
			continue
		}
		if err := s.deleteSnapshotData(ctx, id, snap, h, false, logf); err != nil {
			return err
		}
	}
	return s.unlock(ctx, id, "undo the snapshot", func(conf *pveconf.Guest) error {
		for _, snap := range all {
			if snap.State == pveconf.SnapshotPrepare {
				if err := conf.RemoveSnapshot(snap.Name); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

// deleteSnapshotData deletes a snapshot from the storages. With force, it skips what cannot be deleted. A cancellation
// takes effect between the disks, and is an error even with force.
func (s *Service) deleteSnapshotData(
	ctx context.Context, id model.VMID, snap pveconf.Snapshot, h volumeHolder, force bool, logf Logf,
) error {
	var errs []error
	for _, d := range disksOf(snap.Config) {
		if ctx.Err() != nil {
			return errors.Join(append(errs, context.Cause(ctx))...)
		}
		logf("deleting snapshot %s of %s (%s)", snap.Name, d.key, d.volume)
		storage.Phase(ctx, model.PhaseDelete)
		err := runToCompletion(ctx, "this step", logf, func(ctx context.Context) error {
			return s.deleteSnapshot(ctx, h, d, snap.Name)
		})
		if err != nil && !errors.Is(err, storage.ErrNotFound) {
			errs = append(errs, fmt.Errorf("%s: %w", d.key, err))
		}
	}
	if err := s.deleteMemory(context.WithoutCancel(ctx), id, snap.VMState, snap.Name); err != nil {
		errs = append(errs, err)
	}
	err := errors.Join(errs...)
	if force && err != nil {
		logf("WARN: cannot delete, skipping: %v", err)
		return nil
	}
	return err
}

// deleteSnapshot deletes one disk's snapshot, through QEMU if that has the image open. It must work even if the volume
// could not get a new snapshot, as on a full file system.
func (s *Service) deleteSnapshot(ctx context.Context, h volumeHolder, d disk, name string) error {
	if storage.IsBase(d.volume) {
		return nil // it never had one
	}
	return s.withCapability(d.volume, "have snapshots", func(snaps storage.Snapshotter) error {
		by, err := snaps.SnapshotMaker(ctx, d.volume)
		if err == nil && h != nil && by == storage.ByQEMU && h.hasWritable(d) {
			if err := s.suspendReplication(ctx, h); err != nil {
				return err
			}
			return h.deleteImageSnapshot(ctx, name, d)
		}
		return snaps.DeleteSnapshot(ctx, d.volume, name)
	})
}

// CheckDelete returns an error if the snapshot cannot be deleted.
func (s *Service) CheckDelete(ctx context.Context, id model.VMID, name string) error {
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return err
	}
	if _, ok, err := conf.Snapshot(name); err != nil || !ok {
		return errors.Join(err, errIfNoSnapshot(ok, name))
	}
	return checkUnlocked(conf)
}

func errIfNoSnapshot(ok bool, name string) error {
	if ok {
		return nil
	}
	return pveconf.NoSnapshot(name)
}

// DeleteSnapshot deletes a snapshot anywhere in the tree, and attaches its children to its parent. With force, data
// that a storage fails to delete is left there. After an error or a cancellation, the snapshot is still listed and the
// deletion can be repeated.
func (s *Service) DeleteSnapshot(ctx context.Context, id model.VMID, name string, force bool, logf Logf) error {
	if err := s.CheckDelete(ctx, id, name); err != nil {
		return err
	}
	err := s.writeCommitLock(ctx, id, "start deleting the snapshot", func(conf *pveconf.Guest) error {
		if err := conf.EditSnapshot(name, func(snap *pveconf.Guest) error {
			return snap.Set("snapstate", pveconf.SnapshotDelete)
		}); err != nil {
			return err
		}
		return conf.Set("lock", LockDelete)
	})
	if err != nil {
		return err
	}
	return s.finishDelete(ctx, id, force, logf)
}

// finishDelete deletes the snapshots whose deletion has begun. It is idempotent.
func (s *Service) finishDelete(ctx context.Context, id model.VMID, force bool, logf Logf) error {
	h, err := s.holderOf(id)
	if err != nil {
		return err
	}
	conf, err := s.Files.Read(context.WithoutCancel(ctx), id)
	if err != nil {
		return err
	}
	all, err := conf.Snapshots()
	if err != nil {
		return err
	}
	var gone []string
	var errs []error
	for _, snap := range all {
		if snap.State != pveconf.SnapshotDelete {
			continue
		}
		if err := s.deleteSnapshotData(ctx, id, snap, h, force, logf); err != nil {
			remedy := "retry the deletion"
			if ctx.Err() == nil {
				remedy += ", or use --force"
			}
			errs = append(errs, fmt.Errorf("%w; the snapshot is still listed; %s", err, remedy))
			continue
		}
		gone = append(gone, snap.Name)
	}
	return errors.Join(append(errs, s.unlock(ctx, id, "delete the snapshot", func(conf *pveconf.Guest) error {
		for _, name := range gone {
			if err := conf.RemoveSnapshot(name); err != nil {
				return err
			}
		}
		return nil
	}))...)
}
