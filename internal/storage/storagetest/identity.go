package storagetest

import (
	"errors"
	"testing"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

func identity(t *testing.T, s Setup) {
	d, _ := driverWith[storage.Driver](t, s)
	capable, ok := d.(storage.Identifier)
	if !ok {
		t.Fatal("the driver is not a storage.Identifier, so interrupted tasks would leave their volumes")
	}
	of := func(v storage.Volume) string {
		t.Helper()
		identity, err := capable.Identity(t.Context(), v.ID)
		noError(t, err)
		return identity
	}
	a := storage.Allocation{VMID: guest, Size: 4 * units.MiB}
	v := allocate(t, d, a)
	before := of(v)
	if failed := qemuIO(t, d, v.ID, "write -P 1 0 64k"); failed != "" {
		t.Fatal(failed)
	}
	if after := of(v); before == "" || after != before {
		t.Errorf("got %q, and %q after a write", before, after)
	}
	noError(t, d.Delete(t.Context(), v.ID))
	if _, err := capable.Identity(t.Context(), v.ID); !errors.Is(err, storage.ErrNotFound) {
		t.Errorf("a deleted volume: got %v, want ErrNotFound", err)
	}
	if next := allocate(t, d, a); next.ID != v.ID || of(next) == before {
		t.Errorf("%s has the identity %q of the deleted %s, or another name", next.ID, before, v.ID)
	}
}
