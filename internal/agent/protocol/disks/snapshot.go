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

// SnapshotRequest asks for a snapshot.
type SnapshotRequest struct {
	Name        string
	Description string
	Memory      bool // keep the memory of a guest that runs, too
}

// CheckSnapshot says at once what speaks against a snapshot.
func (s *Service) CheckSnapshot(ctx context.Context, id model.VMID, r SnapshotRequest) error {
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return err
	}
	if err := unlocked(conf); err != nil {
		return err
	}
	if conf.Template() {
		return model.Errorf(model.ErrInvalid, "guest %s is a template and cannot have snapshots", id)
	}
	if r.Memory && conf.Kind() == model.CT {
		return model.Invalidf("vmstate", "the snapshot of a container cannot include its memory")
	}
	if err := onlyVolumes(id, conf); err != nil {
		return err
	}
	if err := conf.Clone().AddSnapshot(r.Name, s.Now(), r.Description); err != nil {
		return err
	}
	by, err := s.makers(ctx, conf)
	if err != nil {
		return err
	}
	if err := s.checkMounts(id, conf, by); err != nil {
		return err
	}
	return s.unnamed(ctx, conf, r.Name)
}

// unnamed refuses a name that a disk's volume has for a snapshot already, which the guest's file does not list: taking the new one back would delete it.
func (s *Service) unnamed(ctx context.Context, conf *pveconf.Guest, name string) error {
	ctx, cancel := context.WithTimeout(ctx, quick)
	defer cancel()
	for _, d := range disksOf(conf) {
		err := on(s, d.volume, "have snapshots", func(snaps storage.Snapshotter) error {
			have, err := snaps.Snapshots(ctx, d.volume)
			if err == nil && slices.Contains(have, name) {
				err = model.Errorf(storage.ErrExists, "volume %s already has a snapshot '%s' that does not belong to the guest; use another name", d.volume, name)
			}
			return err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", d.key, err)
		}
	}
	return nil
}

// makers says of each disk who makes its snapshots while the guest runs.
func (s *Service) makers(ctx context.Context, conf *pveconf.Guest) (map[string]storage.Maker, error) {
	ctx, cancel := context.WithTimeout(ctx, quick)
	defer cancel()
	by := map[string]storage.Maker{}
	for _, d := range disksOf(conf) {
		err := on(s, d.volume, "have snapshots", func(snaps storage.Snapshotter) (err error) {
			by[d.key], err = snaps.SnapshotMaker(ctx, d.volume)
			return err
		})
		var raw *storage.FormatError
		switch {
		case errors.As(err, &raw):
			return nil, model.Errorf(model.ErrInvalid, "%s: %v with `%s disk move %s %s --storage %s --format qcow2 --delete`",
				d.key, raw, conf.Kind().Command(), raw.VMID, d.key, storageOf(d.volume))
		case err != nil:
			return nil, fmt.Errorf("%s: %w", d.key, err)
		}
	}
	return by, nil
}

// Snapshot keeps all disks of a guest as they are at one moment, and its memory if that is asked for and it runs. Where the guest has an
// agent, its file systems are written out first. On an error or a cancellation nothing is left of it.
func (s *Service) Snapshot(ctx context.Context, id model.VMID, r SnapshotRequest, logf Logf) error {
	if err := s.CheckSnapshot(ctx, id, r); err != nil {
		return err
	}
	h, err := s.holder(id)
	if err != nil {
		return err
	}
	if err := s.CheckResponsive(ctx, id); err != nil {
		return err
	}
	held, err := held(ctx, vmOf(h))
	if err != nil {
		return err
	}
	err = s.Files.Edit(ctx, id, "start the snapshot", func(conf *pveconf.Guest) error {
		if err := unlocked(conf); err != nil {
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
	if err = s.take(ctx, id, r, h, held, logf); err == nil {
		err = context.Cause(ctx) // the last step may have been indivisible
	}
	if err == nil {
		err = s.unlock(ctx, id, "finish the snapshot", func(conf *pveconf.Guest) error { return conf.SettleSnapshot(r.Name) })
	}
	if err != nil {
		logf("rolling back: %v", err)
		return errors.Join(err, s.undoSnapshot(ctx, id, h, held, logf))
	}
	return nil
}

// take makes the snapshots of the disks, and the memory's file before them.
func (s *Service) take(ctx context.Context, id model.VMID, r SnapshotRequest, h holder, held bool, logf Logf) error {
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return err
	}
	by, err := s.makers(ctx, conf)
	if err != nil {
		return err
	}
	all := disksOf(conf)
	storage.Phase(ctx, model.PhaseSnapshot)
	if h == nil {
		err := indivisible(ctx, logf, func(ctx context.Context) error {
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
		logf("freezing the container's file systems")
		return s.takePaused(ctx, h, all, by, r.Name, logf)
	}
	m := machine{p}
	if !r.Memory {
		defer freeze(ctx, conf, p, logf)()
		return s.takeRunning(ctx, m, all, by, r.Name, logf)
	}
	memory, err := s.newMemory(ctx, id, conf, p, r.Name, "", func(conf *pveconf.Guest, m pveconf.SavedMemory) error {
		return conf.EditSnapshot(r.Name, func(c *pveconf.Guest) error { return c.SetSavedMemory(m) })
	})
	if err != nil {
		return err
	}
	err = s.save(ctx, p, held, memory, logf, func(ctx context.Context) error {
		storage.Phase(ctx, model.PhaseSnapshot)
		return s.takeStanding(ctx, m, all, by, r.Name, logf)
	})
	if err == nil {
		err = m.wake(context.WithoutCancel(ctx), held)
	}
	if err != nil {
		return err
	}
	return s.syncMemory(ctx, memory)
}

// takeAll is for a guest that does not run.
func (s *Service) takeAll(ctx context.Context, all []disk, name string, logf Logf) error {
	ctx, cancel := storage.WhileAdvancing(ctx, storage.StallTimeout)
	defer cancel()
	for _, d := range all {
		logf("creating snapshot of %s (%s)", d.key, d.volume)
		err := on(s, d.volume, "have snapshots", func(snaps storage.Snapshotter) error { return snaps.Snapshot(ctx, d.volume, name) })
		if err != nil {
			return fmt.Errorf("%s: %w", d.key, err)
		}
		storage.Advanced(ctx)
	}
	return nil
}

// takeEach is takeAll with a cancellation between the disks. The snapshot of a disk for which mustFinish returns true
// is not interrupted: a killed qemu-img would leak the clusters that it has counted.
func (s *Service) takeEach(ctx context.Context, all []disk, name string, logf Logf, mustFinish func(disk) bool) error {
	for _, d := range all {
		take := func(ctx context.Context) error { return s.takeAll(ctx, []disk{d}, name, logf) }
		err := context.Cause(ctx)
		switch {
		case err != nil:
		case mustFinish(d):
			err = indivisible(ctx, logf, take)
		default:
			err = take(ctx)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// takeRunning takes those that QEMU makes in one transaction, which is one moment. The guest is paused only if drivers
// or a synchronous replica make some.
func (s *Service) takeRunning(ctx context.Context, m machine, all []disk, by map[string]storage.Maker, name string, logf Logf) error {
	byDriver := slices.ContainsFunc(all, func(d disk) bool { return by[d.key] == storage.ByDriver })
	if !byDriver && !s.replicates(m.Spec().VMID) {
		return s.takeStanding(ctx, m, all, by, name, logf)
	}
	return s.takePaused(ctx, m, all, by, name, logf)
}

// takePaused takes them while the guest's writes are held back.
func (s *Service) takePaused(
	ctx context.Context, h holder, all []disk, by map[string]storage.Maker, name string, logf Logf,
) error {
	resume, err := h.pause(ctx)
	if err != nil {
		return err
	}
	return errors.Join(s.takeStanding(ctx, h, all, by, name, logf), resume())
}

// takeStanding takes them all while the guest writes nothing, or QEMU makes them all.
func (s *Service) takeStanding(ctx context.Context, h holder, all []disk, by map[string]storage.Maker, name string, logf Logf) error {
	var inside, outside []disk
	for _, d := range all {
		if by[d.key] == storage.ByQEMU && h.nodeOf(d.volume) != "" {
			inside = append(inside, d)
		} else {
			outside = append(outside, d)
		}
	}
	if s.replicates(h.guest()) {
		s.Synchronous.Snapshot(ctx, h.guest(), name, logf)
	}
	if len(inside) > 0 {
		if err := s.suspendReplication(ctx, h); err != nil {
			return err
		}
		logf("creating QEMU snapshot of %d disks", len(inside))
		if err := snapshotInside(ctx, h, inside, name, logf); err != nil {
			return err
		}
	}
	// The guest is paused for a driver's snapshot, so a cancellation does not wait for one.
	return s.takeEach(ctx, outside, name, logf, func(d disk) bool { return by[d.key] == storage.ByQEMU })
}

// freeze has the guest write out and hold its file systems, if it has an agent that may be asked for that. An agent that does not answer keeps nobody from a
// snapshot, which is then what a power cut would leave.
func freeze(ctx context.Context, conf *pveconf.Guest, p Process, logf Logf) (end func()) {
	if !mayFreeze(conf, p) {
		return func() {}
	}
	resume := suspendThaws(p)
	if !hold(ctx, agentOf(p), logf) {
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

// hold is freeze for a guest that allows it. It gives up soon after the guest stops writing, however long ctx lasts. Unless it
// returns false the file systems may hold still.
func hold(ctx context.Context, agent *qga.Client, logf Logf) bool {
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

// undoSnapshot takes back a snapshot that was not finished; the guest's file says which. It may be called again.
func (s *Service) undoSnapshot(ctx context.Context, id model.VMID, h holder, held bool, logf Logf) error {
	ctx, cancel := storage.WhileAdvancing(context.WithoutCancel(ctx), storage.StallTimeout)
	defer cancel()
	if c, ok := h.(container); ok {
		if err := c.thaw(ctx); err != nil {
			return err
		}
	}
	if p := vmOf(h); p != nil {
		if _, err := (machine{p}).responds(ctx); err != nil { // waiting here would keep every other operation out
			return fmt.Errorf("%w; guest %s is unlocked when QEMU responds again, or stop it with "+
				"`sauh vm stop %[2]s --skiplock`", err, id)
		}
		if err := (machine{p}).wake(ctx, held); err != nil {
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
		if err := s.forget(ctx, id, snap, h, false, logf); err != nil {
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

// forget deletes what a snapshot has on storages. With force what cannot be deleted is left. A cancellation
// takes effect between the disks, and is an error even with force.
func (s *Service) forget(ctx context.Context, id model.VMID, snap pveconf.Snapshot, h holder, force bool, logf Logf) error {
	var errs []error
	for _, d := range disksOf(snap.Config) {
		if ctx.Err() != nil {
			return errors.Join(append(errs, context.Cause(ctx))...)
		}
		logf("deleting snapshot %s of %s (%s)", snap.Name, d.key, d.volume)
		storage.Phase(ctx, model.PhaseDelete)
		err := uninterrupted(ctx, "this step", logf, func(ctx context.Context) error {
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

// deleteSnapshot has QEMU do it if the image is open there. Whether the volume could have another snapshot does not matter: on a full file system it could not.
func (s *Service) deleteSnapshot(ctx context.Context, h holder, d disk, name string) error {
	if storage.IsBase(d.volume) {
		return nil // it never had one
	}
	return on(s, d.volume, "have snapshots", func(snaps storage.Snapshotter) error {
		by, err := snaps.SnapshotMaker(ctx, d.volume)
		if err == nil && h != nil && by == storage.ByQEMU && h.nodeOf(d.volume) != "" {
			if err := s.suspendReplication(ctx, h); err != nil {
				return err
			}
			return deleteInside(ctx, h, d, name)
		}
		return snaps.DeleteSnapshot(ctx, d.volume, name)
	})
}

// CheckDelete says at once what speaks against the deletion of a snapshot.
func (s *Service) CheckDelete(ctx context.Context, id model.VMID, name string) error {
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return err
	}
	if _, ok, err := conf.Snapshot(name); err != nil || !ok {
		return errors.Join(err, missing(ok, name))
	}
	return unlocked(conf)
}

func missing(ok bool, name string) error {
	if ok {
		return nil
	}
	return pveconf.NoSnapshot(name)
}

// DeleteSnapshot deletes a snapshot, wherever it is in the tree: what came after it comes after its parent then. With force what a storage
// does not delete stays there. After an error or a cancellation it is still listed and may be deleted again.
func (s *Service) DeleteSnapshot(ctx context.Context, id model.VMID, name string, force bool, logf Logf) error {
	if err := s.CheckDelete(ctx, id, name); err != nil {
		return err
	}
	err := s.commitTo(ctx, id, "start deleting the snapshot", func(conf *pveconf.Guest) error {
		if err := conf.EditSnapshot(name, func(snap *pveconf.Guest) error { return snap.Set("snapstate", pveconf.SnapshotDelete) }); err != nil {
			return err
		}
		return conf.Set("lock", LockDelete)
	})
	if err != nil {
		return err
	}
	return s.finishDelete(ctx, id, force, logf)
}

// finishDelete deletes the snapshots whose deletion has begun. It may be called again.
func (s *Service) finishDelete(ctx context.Context, id model.VMID, force bool, logf Logf) error {
	h, err := s.holder(id)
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
		if err := s.forget(ctx, id, snap, h, force, logf); err != nil {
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
