package backuptest

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"testing"
	"time"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
)

// Time returns the time of a test's nth backup.
func Time(n int) time.Time { return time.Date(2026, 1, 2, 3, 4, 5+n, 0, time.UTC) }

// VM returns the source of a VM's nth backup, with images by device. Each disk has a unique Mark.
func VM(id model.VMID, n int, images map[string]*Image) backup.Source {
	src := backup.Source{
		Type: backup.VM, VMID: id, Time: Time(n), Files: map[string][]byte{
			backup.VMConfig:   fmt.Appendf(nil, "name: guest%d\n", id),
			backup.VMFirewall: []byte("[OPTIONS]\nenable: 1\n"),
		},
		Images: map[string]backup.Image{},
	}
	for _, device := range slices.Sorted(maps.Keys(images)) {
		mark := fmt.Sprintf("%d-%s-%d", id, device, n)
		src.Disks = append(src.Disks, backup.Disk{Device: device, Size: images[device].Size(), Mark: mark})
		src.Images[device] = images[device]
	}
	return src
}

// WantDisks restores the disks that want names, and compares them.
func WantDisks(t testing.TB, target backup.Target, name string, want map[string]*Image) {
	t.Helper()
	got := map[string]*Image{}
	dst := backup.Destination{Disks: map[string]io.WriterAt{}}
	for device, image := range want {
		got[device] = NewImage(image.Size())
		dst.Disks[device] = got[device]
	}
	if err := target.Read(t.Context(), name, dst); err != nil {
		t.Fatalf("read %s: %v", name, err)
	}
	for device, image := range want {
		if diff := got[device].Diff(image); diff != "" {
			t.Errorf("%s of %s: %s", device, name, diff)
		}
	}
}
