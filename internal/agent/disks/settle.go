package disks

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
)

// Settle finishes or takes back what an operation of this package has left in a guest's file when its agent or its node ended. The caller
// holds the guest's lock, so nobody works on it any more. It may be called again, and for any guest: locks of others it leaves.
func (s *Service) Settle(ctx context.Context, id model.VMID, logf Logf) error {
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return err
	}
	h, err := s.holder(id)
	if err != nil {
		return err
	}
	p := vmOf(h)
	if p != nil && p.Moving() != nil {
		if _, err := s.settleMove(ctx, id, p, logf); err != nil {
			return err
		}
	}
	if p != nil && p.Cloned() {
		if err := (machine{p}).resumeAfterClone(ctx); err != nil {
			return err
		}
		if p.Spec().GuestAgent {
			thaw(ctx, p, logf)
		}
		if err := (machine{p}).dropClones(ctx); err != nil {
			return err
		}
		logf("cleaned up after an interrupted clone of guest %s", id)
	}
	lock := conf.Lock()
	switch lock {
	case LockSnapshot:
		err = s.undoSnapshot(ctx, id, h, false, logf)
		if p != nil && p.Spec().GuestAgent {
			thaw(context.WithoutCancel(ctx), p, logf)
		}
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
			return nil // it sleeps
		}
		err = p.End(ctx) // its memory is saved, and it has not run since
	case LockClone:
		if !halfCloned(conf) {
			return nil
		}
		err = s.removeClone(ctx, id, logf)
	case "":
		if memoryOf(conf) == nil {
			return nil
		}
		// It was about to go on, and may have.
		if p != nil {
			err = (machine{p}).wake(ctx, false)
		}
		if err == nil {
			err = s.ForgetMemory(ctx, id, "")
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
