package agent

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

func TestOperationsWaitForWhatNobodyHasAskedFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newGuestLocks(guestLocksDeps{released: func() {}})
		for _, tt := range []struct {
			holder string
			held   time.Duration
			want   error
		}{
			{replicating, time.Second, nil},
			{clearing, time.Second, nil},
			{noting, time.Second, nil},
			{unprotecting, time.Second, nil},
			{replicating, time.Minute, model.ErrBusy},
			{"destroy", time.Second, model.ErrBusy},
		} {
			unlock, err := l.tryLock(100, tt.holder)
			if err != nil {
				t.Fatal(err)
			}
			time.AfterFunc(tt.held, unlock)
			mine, err := l.tryLock(100, "start")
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

func TestClonesOfAGuestThatIsOffShareItsLock(t *testing.T) {
	l := newGuestLocks(guestLocksDeps{released: func() {}})
	busy := func(what string) {
		t.Helper()
		if _, err := l.tryLock(100, what); !errors.Is(err, model.ErrBusy) {
			t.Errorf("%s: %v", what, err)
		}
	}
	first, err := l.tryLock(100, cloning)
	must(t, err)
	second, err := l.tryLock(100, cloning)
	must(t, err)
	busy("start")
	first()
	busy("start")
	second()
	start, err := l.tryLock(100, "start")
	must(t, err)
	busy(cloning)
	start()
	if got := l.holders(); len(got) != 0 {
		t.Errorf("it is still held: %v", got)
	}
}
