package guest

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestOperationsWaitForShortLivedHolders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewLocks(LocksDeps{Released: func() {}})
		for _, tt := range []struct {
			holder string
			held   time.Duration
			want   error
		}{
			{LockReplication, time.Second, nil},
			{LockCleanup, time.Second, nil},
			{LockDeviceSync, time.Second, nil},
			{LockUnprotect, time.Second, nil},
			{LockReplication, time.Minute, model.ErrBusy},
			{"destroy", time.Second, model.ErrBusy},
		} {
			unlock, err := l.TryLock(100, tt.holder)
			if err != nil {
				t.Fatal(err)
			}
			time.AfterFunc(tt.held, unlock)
			mine, err := l.TryLock(100, "start")
			if !errors.Is(err, tt.want) {
				t.Errorf("%s for %v: %v", tt.holder, tt.held, err)
			}
			if err == nil {
				mine()
			}
			time.Sleep(time.Minute)
		}
	})
}

func TestClonesOfStoppedGuestShareItsLock(t *testing.T) {
	l := NewLocks(LocksDeps{Released: func() {}})
	busy := func(what string) {
		t.Helper()
		if _, err := l.TryLock(100, what); !errors.Is(err, model.ErrBusy) {
			t.Errorf("%s: %v", what, err)
		}
	}
	first, err := l.TryLock(100, LockClone)
	testutil.Must(t, err)
	second, err := l.TryLock(100, LockClone)
	testutil.Must(t, err)
	busy("start")
	first()
	busy("start")
	second()
	start, err := l.TryLock(100, "start")
	testutil.Must(t, err)
	busy(LockClone)
	start()
	if got := l.Holders(); len(got) != 0 {
		t.Errorf("it is still held: %v", got)
	}
}

func TestTheOperationOnAGuestIsDoneWhenItsLastHolderUnlocks(t *testing.T) {
	l := NewLocks(LocksDeps{Released: func() {}})
	first, err := l.TryLock(100, LockClone)
	testutil.Must(t, err)
	op := l.Operation(100)
	second, err := l.TryLock(100, LockClone)
	testutil.Must(t, err)
	first()
	select {
	case <-op.Done:
		t.Error("the operation is done while a clone holds the lock")
	default:
	}
	second()
	<-op.Done
	if op := l.Operation(100); op != nil {
		t.Errorf("the lock is still held by %q", op.What)
	}
	_, err = l.TryLock(100, LockMigration+"n2")
	testutil.Must(t, err)
	if !l.Operation(100).Migration {
		t.Error("a migration is not reported as one")
	}
}

func TestAPostStopScriptSharesOnlyTheLockOfItsOwnStop(t *testing.T) {
	l := NewLocks(LocksDeps{Released: func() {}})
	unlock := testutil.Value(l.TryLock(100, "stop"))(t)
	end := l.lend(100, postStop)
	testutil.Value(l.TryLockForFile(100))(t)()
	for _, later := range []string{"start", "stop", "restore"} {
		unlock()
		unlock = testutil.Value(l.TryLock(100, later))(t)
		_, err := l.TryLockForFile(100)
		testutil.WantErrorWith(t, err, model.ErrBusy, later)
	}
	end()
	l.lend(100, postStop) // it begins only after the restore has the lock
	_, err := l.TryLockForFile(100)
	testutil.WantErrorWith(t, err, model.ErrBusy, "restore")
}
