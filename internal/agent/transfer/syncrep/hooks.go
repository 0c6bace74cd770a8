package syncrep

import (
	"context"
	"errors"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
)

// operationEffect is how an operation on a guest affects its replication.
type operationEffect int

const (
	// suspendsReplication is the effect of any operation that is not known to be harmless: it may write a disk without
	// QEMU, or need the disks to be detached from the relay, the NBD server that forwards writes to the replica.
	suspendsReplication operationEffect = iota
	// interruptsResync makes a resync wait, because the operation may make QEMU close its images.
	interruptsResync
	// editsConfig means that the operation may change which disks the guest has.
	editsConfig
	// harmless operations need no preparation, and so also work without quorum.
	harmless
)

// effectOf returns the effect of an operation, by the name with which it locks the guest. target is the node of the
// replica.
func effectOf(what, target string) operationEffect {
	switch what {
	case guest.LockMigration + target, "hibernation", "snapshot", "snapshot deletion":
		return interruptsResync
	case guest.LockConfig, "configuration file update", "rescan":
		return editsConfig
	case guest.LockReplication, guest.LockDeviceSync, guest.LockCleanup, guest.LockInterrupted, guest.LockBackup,
		guest.LockClone, "live clone", "start", "start at boot", "stop", "reboot", "reset", "suspend", "resume",
		"unlock",
		"node shutdown", "failover", "monitor command", "snapshot description update",
		"cleanup of an interrupted backup", "restart after an interrupted backup", guest.LockLiveMount,
		guest.LockDiskUsage:
		return harmless
	}
	for _, prefix := range []string{"HA: ", "copy of ", "export of ", "failback to ", "failover to "} {
		if strings.HasPrefix(what, prefix) {
			return harmless
		}
	}
	return suspendsReplication
}

// hasOrHadJob reports whether a guest has or had a synchronous job.
func (s *Service) hasOrHadJob(id model.VMID) bool {
	_, has := s.job(id)
	return has || s.cachedRecord(id).Synchronous.Status != "" || s.mayRelyOnRelay(id)
}

// isUnattached reports whether a guest has a process whose disks are not attached to the relay, although its replica is
// recorded as in sync. Such a process must not run. An agent (the per-node daemon) that dies during a start leaves it
// paused, until the restarted agent has marked the replica as stale.
func (s *Service) isUnattached(id model.VMID) bool {
	if s.Processes.Get(id) == nil || !replica.Current(s.cachedRecord(id), s.Node) {
		return false
	}
	a, _ := s.attachment(id) // an unreadable file lists no disk
	return len(a.Disks) == 0
}

// BeforeOperation prepares a guest of this node for an operation that has just locked it. After an error, the operation
// must not run.
func (s *Service) BeforeOperation(id model.VMID, what string) error {
	if what != guest.LockReplication {
		if err := s.endOfflineSync(id); err != nil {
			return err
		}
	}
	job, _ := s.job(id)
	if what == "resume" {
		if r := s.cachedRecord(id); r.Synchronous.Paused && s.requiresInSync(job, r) && !replica.Current(r, s.Node) {
			return model.Errorf(model.ErrBusy, "guest %s stays paused until its replica is in sync, "+
				"because its job is strict; to resume it with one copy, run `sauh replication set %s --strict=false`",
				id, job.ID)
		}
	}
	eff := effectOf(what, job.Target)
	if (eff == interruptsResync || what == "resume" || what == "monitor command") && s.isUnattached(id) {
		eff = suspendsReplication
	}
	if eff == harmless || !s.hasOrHadJob(id) {
		return nil
	}
	f, err := s.Files.Own(id)
	if err != nil {
		return nil //nolint:nilerr // the disks of this node are not the guest's
	}
	ctx, cancel := context.WithTimeout(context.Background(), qemuTimeout)
	defer cancel()
	switch eff {
	case suspendsReplication:
		return s.Suspend(ctx, id)
	case interruptsResync:
		release, err := s.Arbiters.Of(id).Exclusive(ctx)
		if err != nil {
			return err
		}
		release()
	default:
	}
	return s.withEntry(ctx, id, func(e *entry) error {
		if err := s.takeOverIfDue(ctx, e); err != nil || s.Processes.Get(id) != nil {
			return err
		}
		if s.closeLink(e); !replica.Current(s.cachedRecord(id), s.Node) {
			return nil
		}
		// the cache may lack the last edit
		if f.Config, f.Err = state.ReadGuest(ctx, s.Store, s.Node, id); f.Err != nil {
			return f.Err
		}
		return s.checkStopped(ctx, f)
	})
}

// checkStopped marks the replica of a stopped guest as stale if the job is gone or has another target, or if a
// replicated disk was removed from the guest, because another disk could get its name.
func (s *Service) checkStopped(ctx context.Context, f state.Guest) error {
	r := s.cachedRecord(f.ID)
	if !replica.Current(r, s.Node) || f.Err != nil {
		return nil
	}
	job, exists := s.job(f.ID)
	lost := func(volume string) bool {
		return !slices.ContainsFunc(f.Config.OwnDisks(), func(d pveconf.Prop) bool { return d.Value == volume })
	}
	if exists && job.Target == r.Target && !slices.ContainsFunc(r.Volumes, lost) {
		return nil
	}
	return s.markStale(ctx, f.ID, nil)
}

// Suspend marks a guest's replica as stale, and detaches a running guest's disks from the relay. Replication continues
// when the caller releases the guest's lock. For a guest without a synchronous job, it does nothing.
func (s *Service) Suspend(ctx context.Context, id model.VMID) error {
	if !s.hasOrHadJob(id) {
		return nil
	}
	if err := s.Processes.Unknown(id); err != nil {
		return err
	}
	return s.withEntry(ctx, id, func(e *entry) error {
		if err := s.takeOverIfDue(ctx, e); err != nil {
			return err
		}
		p, running := s.process(id)
		if !running || !p.Running() {
			s.closeLink(e)
			return s.markStale(ctx, id, nil)
		}
		if err := s.release(ctx, e, p); err != nil {
			return err
		}
		return s.detach(ctx, e)
	})
}

// BeforeDiskChange is called before a running guest gets the disks of conf.
func (s *Service) BeforeDiskChange(ctx context.Context, id model.VMID, conf *pveconf.Guest) error {
	if err := s.checkForeignDisks(id, conf); err != nil {
		return err
	}
	return s.Suspend(ctx, id)
}

// Replicates reports whether a guest has a synchronous job.
func (s *Service) Replicates(id model.VMID) bool {
	_, has := s.job(id)
	return has
}

// ReplicatesDisk reports whether a guest's synchronous job includes the disk with a key.
func (s *Service) ReplicatesDisk(id model.VMID, key string) bool {
	job, has := s.job(id)
	if !has {
		return false
	}
	_, keys, _ := s.Volumes(job) // on error, the job includes no disk
	return slices.Contains(keys, key)
}

// BeginTrim suspends a VM's replication until end is called, because QEMU's quorum block driver, which duplicates the
// writes, drops discards. The resync frees the same blocks of the replica.
func (s *Service) BeginTrim(id model.VMID) (end func(), err error) {
	if job, _ := s.job(id); !s.isActive(job) {
		return func() {}, nil
	}
	return s.Locks.TryLock(id, "trim")
}

// InSync reports whether a guest of this node has a replica with every write to every disk of its job.
func (s *Service) InSync(id model.VMID) bool {
	job, exists := s.job(id)
	return exists && s.covers(job, s.cachedRecord(id))
}

func (s *Service) covers(job pveconf.Replication, r replica.Record) bool {
	volumes, keys, err := s.Volumes(job)
	for i, volume := range volumes { // a failover needs each volume under its current configuration key
		if at := slices.Index(r.Volumes, volume); at < 0 || at < len(r.Keys) && r.Keys[at] != keys[i] {
			return false
		}
	}
	return err == nil && replica.Current(r, s.Node) && r.Target == job.Target
}

// Snapshot also takes a guest's new snapshot on the replica, if that is in sync. The guest is stopped or paused.
func (s *Service) Snapshot(ctx context.Context, id model.VMID, name string, logf func(string, ...any)) {
	job, exists := s.job(id)
	if !exists {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	err := errors.New("it is not in sync")
	if r := s.cachedRecord(id); s.covers(job, r) && (r.Synchronous.Clean || s.flush(ctx, id)) {
		_, err = s.call[struct{}](ctx, job.Target, snapshotPath, snapshotRequest{VMID: id, Name: name})
	}
	if err != nil {
		logf("WARN: the replica on node %s does not get this snapshot: %v", job.Target, err)
	}
}

// flush reports whether a running guest's replica has all writes durably.
func (s *Service) flush(ctx context.Context, id model.VMID) bool {
	running := s.sessionOf(ctx, id)
	if running == nil {
		return false
	}
	c := running.open.Load()
	return c != nil && c.Flush() == nil && s.InSync(id)
}

// Remove ends the replication of a guest of this node whose job is being removed.
func (s *Service) Remove(ctx context.Context, id model.VMID) error {
	if _, err := s.Files.Own(id); err != nil {
		return nil //nolint:nilerr // the guest was destroyed
	}
	return s.withEntry(ctx, id, func(e *entry) error {
		if s.cachedRecord(id).Target == s.Node {
			return model.Errorf(model.ErrBusy, "the replica of guest %s has not been promoted yet", id)
		}
		if err := s.takeOverIfDue(ctx, e); err != nil {
			return err
		}
		if p, running := s.process(id); running {
			if err := s.stopReplicating(ctx, e, p); !errors.Is(err, errLocked) { // Run detaches the disks later
				return err
			}
			return nil
		}
		s.closeLink(e)
		return s.markStale(ctx, id, nil)
	})
}
