package storagetest

import (
	"errors"
	"testing"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

func reassigning(t *testing.T, s Setup) {
	d, capable := driverWith[storage.Reassigner](t, s)
	ctx := t.Context()
	own, err := d.Allocate(ctx, storage.Allocation{VMID: 100, Format: s.bestFormat(), Size: 4 * units.MiB})
	noError(t, err)
	other, err := d.Allocate(ctx, storage.Allocation{VMID: 101, Format: s.bestFormat(), Size: 4 * units.MiB})
	noError(t, err)
	fill(t, d, own.ID, "1")
	fill(t, d, other.ID, "2")

	if err := capable.Reassign(ctx, own.ID, storage.DiskID(own.ID, 101, 0)); !errors.Is(err, storage.ErrExists) {
		t.Errorf("reassigning to an existing name: %v", err)
	}
	wantPattern(t, d, other.ID, "2")

	to := storage.DiskID(own.ID, 102, 3)
	if want := s.id(102, "disk-3", s.bestFormat()); to != want {
		t.Fatalf("the new ID is %s, want %s", to, want)
	}
	noError(t, capable.Reassign(ctx, own.ID, to))
	wantPattern(t, d, to, "1")
	all, err := d.List(ctx)
	noError(t, err)
	if len(all) != 2 || all[0].VMID+all[1].VMID != 101+102 {
		t.Errorf("want one volume each of guests 101 and 102, got %v", all)
	}
	if err := capable.Reassign(ctx, own.ID, storage.DiskID(own.ID, 102, 4)); !errors.Is(err, storage.ErrNotFound) {
		t.Errorf("reassigning a missing volume: %v", err)
	}
}
