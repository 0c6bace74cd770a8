package lxcct

import (
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestATrimFailsIfAllVolumesIgnoreDiscards(t *testing.T) {
	testutil.NeedQEMU(t)
	s := volumeSet{mounts: []lxc.Mount{
		{Key: "rootfs", Volume: "nas:200/a.raw", Image: lxc.Image{Path: "nfs://127.0.0.1/a.raw", Format: storage.Raw}},
	}}
	err := s.trim(t.Context(), 200, false, t.Errorf)
	testutil.WantErrorWith(t, err, model.ErrInvalid, "would free no space: rootfs: the storage of nas:200/a.raw")
}
