package storagetest

import (
	"errors"
	"testing"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

func naming(t *testing.T, s Setup) {
	d, _ := s.New(t)
	a := storage.Allocation{VMID: 100, Size: 4 * units.MiB}
	refusing := storage.WithNameRecorder(t.Context(), func(string) error { return errors.New("no quorum") })
	if v, err := d.Allocate(refusing, a); err == nil {
		t.Errorf("%s was created although its name was not recorded", v.ID)
	}
	var announced string
	v, err := d.Allocate(storage.WithNameRecorder(t.Context(), func(volid string) error {
		announced = volid
		if _, err := d.Attach(t.Context(), volid); !errors.Is(err, storage.ErrNotFound) {
			t.Errorf("%s when it is announced: got %v, want ErrNotFound", volid, err)
		}
		return nil
	}), a)
	noError(t, err)
	if want := s.id(100, "disk-0", v.Format); announced != want || v.ID != want {
		t.Errorf("announced %q and created %q, want %q", announced, v.ID, want)
	}
}

func removingParts(t *testing.T, s Setup) {
	d, capable := driverWith[storage.PartRemover](t, s)
	a := storage.Allocation{VMID: 100, Size: 4 * units.MiB}
	noError(t, capable.RemoveParts(t.Context(), 100))
	kept, err := d.Allocate(t.Context(), a)
	noError(t, err)
	removing := storage.WithNameRecorder(t.Context(), func(string) error {
		return capable.RemoveParts(t.Context(), 100)
	})
	if v, err := d.Allocate(removing, a); err == nil {
		t.Errorf("%s was created although its part was removed", v.ID)
	}
	if all, err := d.List(t.Context()); err != nil || len(all) != 1 || all[0].ID != kept.ID {
		t.Errorf("got %v, %v, want only %s", all, err, kept.ID)
	}
}
