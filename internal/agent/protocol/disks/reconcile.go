package disks

import (
	"cmp"
	"context"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Reconcile completes or undoes an operation of this package that was interrupted by the exit of the agent (the
// per-node daemon) or the failure of its node. The caller holds the guest's lock, so the operation is no longer
// running. Reconcile is idempotent, and leaves other values of `lock` alone.
func (s *Service) Reconcile(ctx context.Context, id model.VMID, logf Logf) error {
	h, holderErr := s.holderOf(id)
	p := vmOf(h)
	if p != nil && p.Capture().Active { // first, because the guest may be paused and this needs no quorum
		if err := s.releaseCapture(ctx, id, p, logf); err != nil {
			return err
		}
		logf("released the disks of guest %s after an interrupted backup or clone", id)
	}
	conf, err := s.Files.Read(ctx, id)
	if err := cmp.Or(err, holderErr); err != nil {
		return err
	}
	if p != nil && p.Moving() != nil {
		if _, err := s.reconcileMove(ctx, id, p, logf); err != nil {
			return err
		}
	}
	lock := conf.Lock()
	switch lock {
	case LockSnapshot:
		err = s.undoSnapshot(ctx, id, h, false, logf)
		if p != nil && p.Spec().GuestAgent {
			thaw(ctx, p, logf)
		}
	case pveconf.LockBackup:
		if !s.ownsBackupLock(id, conf) {
			return nil
		}
		err = s.undoBackup(ctx, id, conf, p)
	case LockDelete:
		err = s.finishDelete(ctx, id, false, logf)
	case LockRollback:
		if h != nil { // the guest was unlocked, started and locked again, so this lock is not from the operation
			return nil
		}
		_, err = s.finishRollback(ctx, id, logf)
	case LockSuspending:
		err = s.undoSuspend(ctx, id, p, false)
	case LockSuspended:
		if p == nil {
			return nil // it is hibernated
		}
		err = p.End(ctx) // its memory is saved, and it has not run since
	case LockClone:
		if !pveconf.IsIncompleteClone(conf) {
			return nil
		}
		err = s.removeClone(ctx, id, logf)
	case "":
		if conf.SavedMemory() == nil {
			return nil
		}
		// A resume was interrupted, and the guest may already have run.
		if p != nil {
			err = (machine{p}).restoreRunState(ctx, false)
		}
		if err == nil {
			err = s.DiscardMemory(ctx, id, "")
		}
		lock = "resume"
	default:
		return nil
	}
	if err == nil {
		logf("cleaned up after interrupted operation %q on guest %s", lock, id)
	}
	return err
}
