package arbiter_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"sauh.dev/sauh/internal/agent/protocol/arbiter"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestOperationIsRefusedIfTheSyncDoesNotStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var d arbiter.Disks
		done := testutil.Value(d.BeginSync(func(error) {}))(t)
		if _, err := d.Exclusive(t.Context()); !errors.Is(err, model.ErrBusy) {
			t.Errorf("got %v", err)
		}
		done()
		testutil.Value(d.BeginSync(func(error) {}))(t)
	})
}

func TestSyncIsInterruptedWhenGuestRunsOutOfSpace(t *testing.T) {
	var all arbiter.Guests
	all.Of(100).SetClean(true)
	all.OutOfSpace(100) // there is no sync to interrupt
	ctx, interrupt := context.WithCancelCause(t.Context())
	done := all.Of(100).BeginView(interrupt)
	all.OutOfSpace(100)
	if !errors.Is(context.Cause(ctx), arbiter.ErrFull) {
		t.Errorf("the sync continues: %v", context.Cause(ctx))
	}
	if done(false); all.Of(100).Clean() {
		t.Error("the disks count as clean although a view was not released")
	}
}

func TestSyncIsRefusedWhileDiskSharingStartsOrEnds(t *testing.T) {
	var d arbiter.Disks
	trySync := func() error {
		_, err := d.BeginSync(func(error) {})
		return err
	}
	if err := d.Share(t.Context(), trySync); !errors.Is(err, arbiter.ErrWanted) || d.Shared() {
		t.Fatalf("while sharing begins: %v, shared: %v", err, d.Shared())
	}
	testutil.Must(t, d.Share(t.Context(), func() error { return nil }))
	if !d.Shared() {
		t.Error("the disks are not shared")
	}
	ctx, interrupt := context.WithCancelCause(t.Context())
	context.AfterFunc(ctx, testutil.Value(d.BeginSync(interrupt))(t))
	if err := d.Unshare(t.Context(), trySync); !errors.Is(err, arbiter.ErrWanted) || d.Shared() || ctx.Err() == nil {
		t.Errorf("while sharing ends: %v, shared: %v, the last sync: %v", err, d.Shared(), ctx.Err())
	}
}
