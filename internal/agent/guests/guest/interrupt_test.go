package guest

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestInterruptibleHolderYieldsOnlyWhenInterrupted(t *testing.T) {
	l := NewLocks(LocksDeps{Released: func() {}})
	ctx, unlock, err := l.TryLockInterruptible(t.Context(), 100, LockBackup)
	testutil.Must(t, err)
	context.AfterFunc(ctx, unlock)
	_, err = l.TryLock(100, "snapshot")
	testutil.WantError(t, err, model.ErrBusy, "guest 100 is busy (backup); wait for the operation to finish, "+
		"or find it with `sauh task list` and stop it with `sauh task cancel`")
	done := l.Restarting(100)
	if l.Blockers()[100] != LockBackup {
		t.Error("HA would take the holder's restart for a crash")
	}
	done()
	if l.Blocks(100) || ctx.Err() != nil {
		t.Errorf("blocks HA: %v; context: %v", l.Blocks(100), ctx.Err())
	}

	testutil.Must(t, l.Interrupt(t.Context(), 100, "HA: stop"))
	if cause := new(InterruptedError); !errors.As(context.Cause(ctx), &cause) || cause.By != "HA: stop" {
		t.Errorf("cause: %v", context.Cause(ctx))
	}
	_, err = l.TryLock(100, "stop")
	testutil.Must(t, err)
	if l.Cancel(100, "HA: start") != nil || !l.Blocks(100) {
		t.Error("the next holder is interruptible too")
	}
}

func TestBorrowedLockDelaysUnlockAndDoesNotCancelHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewLocks(LocksDeps{Released: func() {}})
		ctx, unlock, err := l.TryLockInterruptible(t.Context(), 100, LockBackup)
		testutil.Must(t, err)
		release, err := l.TryLockOrBorrow(100, LockUnprotect)
		testutil.Must(t, err)
		go unlock()
		synctest.Wait()
		if !l.IsHeld(100) || ctx.Err() != nil {
			t.Errorf("held: %v; context: %v", l.IsHeld(100), ctx.Err())
		}
		release()
		<-ctx.Done()
		if l.IsHeld(100) {
			t.Error("the lock is still held")
		}
	})
}

func TestInterruptTimeoutIsNotReadyError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewLocks(LocksDeps{Released: func() {}})
		_, unlock, err := l.TryLockInterruptible(t.Context(), 100, LockBackup)
		testutil.Must(t, err)
		defer unlock()
		if err := l.Interrupt(t.Context(), 100, "HA: start"); !errors.As(err, new(*NotReadyError)) {
			t.Errorf("error %v", err)
		}
	})
}
