package disks_test

import (
	"context"
	"errors"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

func TestSyncSnapshotPausesAndResumesTheGuest(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	if err := b.SnapshotForSync(t.Context(), 100, nil, "rep_100-0_1",
		func(context.Context) error { return nil }); !errors.Is(err, model.ErrBusy) {
		t.Errorf("a guest that has exited: %v", err)
	}
	b.start(100)
	status := func() string {
		var s struct{ Status string }
		b.must(b.process(100).Execute(t.Context(), "query-status", nil, &s))
		return s.Status
	}
	for _, fails := range []error{nil, errors.New("no space")} {
		err := b.SnapshotForSync(t.Context(), 100, nil, "rep_100-0_1", func(context.Context) error {
			if now := status(); now != "paused" || b.conf(100).Lock() != "snapshot" {
				t.Errorf("during the snapshot the guest is %s, with the lock %q", now, b.conf(100).Lock())
			}
			return fails
		})
		if !errors.Is(err, fails) {
			t.Errorf("got %v, want %v", err, fails)
		}
		if now := status(); now != "running" {
			t.Errorf("after the snapshot the guest is %s", now)
		}
		b.wantUnlocked(100)
	}
}
