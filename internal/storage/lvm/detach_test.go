package lvm_test

import (
	"errors"
	"os"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/lvm"
	"sauh.dev/sauh/internal/testutil"
)

func TestDetachByAnotherDriverNeverBreaksAConcurrentAttach(t *testing.T) {
	cfg := lvm.Config{Group: volumeGroup(t), Attachments: new(storage.Attachments)}
	stopping, starting := open(t, cfg), open(t, cfg)
	id, path := allocate(t, starting, units.MiB)
	for range 3 {
		idleSince, detached := time.Now(), make(chan error)
		go func() { detached <- stopping.Detach(t.Context(), id, idleSince) }()
		_, err := stopping.Lookup(t.Context(), id) // takes as long as Detach does before it deactivates the volume
		testutil.Must(t, err)
		_, attachErr := starting.Attach(t.Context(), id)
		if err := <-detached; !errors.Is(err, storage.ErrInUse) {
			testutil.Must(t, err)
		}
		if _, err := os.Stat(path); err != nil || attachErr != nil {
			t.Fatalf("the device: %v; Attach: %v", err, attachErr)
		}
	}
}

func TestDetachKeepsTheUsageOfAThinVolume(t *testing.T) {
	d := open(t, lvm.Config{Group: volumeGroup(t), ThinPool: pool})
	id, path := allocate(t, d, 2*units.MiB)
	overwrite(t, path, oldData(units.MiB))
	testutil.Must(t, d.Detach(t.Context(), id, time.Now()))
	if listed := testutil.Value(d.List(t.Context()))(t); len(listed) != 1 || listed[0].Used != units.MiB {
		t.Errorf("got %+v, want one volume that uses 1 MiB", listed)
	}
}
