package disks_test

import (
	"errors"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

func TestAttachedVolumeIsCopiedWhileGuestRuns(t *testing.T) {
	const volume = "nas:100/vm-100-disk-0.raw"
	a := storage.Allocation{VMID: 9999, Name: "vm-9999-partial"}
	b := newFixture(t)
	b.guest(100, storage.Raw)
	if _, err := b.CopyAttached(t.Context(), 100, volume, a, t.Logf); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("a stopped guest: %v", err)
	}
	b.start(100)
	v, err := b.CopyAttached(whileCopying(t, func() { b.write(100, 10) }), 100, volume, a, t.Logf)
	b.must(err)
	b.wantQEMURunning(100)
	b.write(100, 20)
	if v.ID != "nas:9999/vm-9999-partial.raw" {
		t.Errorf("the copy is %+v", v)
	}
	file, format := b.path(v.ID)
	b.io(file, format, "read -P 1 0 4k")
}
