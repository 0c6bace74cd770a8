package storage_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestOnlyAnIdleVolumeIsDetached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var a storage.Attachments
		check := func(when, volid string, since time.Time, want bool) {
			t.Helper()
			detached := false
			err := a.Detach(t.Context(), volid, since, func() error { detached = true; return nil })
			if detached != want || errors.Is(err, storage.ErrInUse) == want {
				t.Errorf("%s: detached %v, error %v", when, detached, err)
			}
		}
		first, second := testutil.Value(a.Hold(t.Context(), "a"))(t), testutil.Value(a.Hold(t.Context(), "a"))(t)
		first()
		first()
		time.Sleep(time.Second)
		before := time.Now()
		check("with one holder left", "a", before, false)
		check("another volume", "b", before, true)
		second()
		time.Sleep(time.Second)
		check("after a recent use", "a", before, false)
		check("when idle", "a", time.Now(), true)
	})
}

func TestHoldWaitsForARunningDetach(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var a storage.Attachments
		began := time.Now()
		go func() { _ = a.Detach(t.Context(), "a", began, func() error { time.Sleep(time.Minute); return nil }) }()
		synctest.Wait()
		testutil.Value(a.Hold(t.Context(), "a"))(t)()
		if waited := time.Since(began); waited != time.Minute {
			t.Errorf("Hold waited for %v", waited)
		}
	})
}
