package nfs

import (
	"strings"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/storage/mount"
)

// recordingDriver returns a driver with the default mount point that records its mounts.
func recordingDriver(t *testing.T, f *fake, recordDir, server string) *Driver {
	t.Helper()
	return driver(t, f, Config{Name: "nas", Server: server, Export: "/srv/nas", RecordDir: recordDir})
}

func TestServerChangeUnmountsOldExport(t *testing.T) {
	f, recordDir := &fake{}, t.TempDir()
	old := recordingDriver(t, f, recordDir, "10.0.0.9")
	if err := old.Activate(t.Context()); err != nil {
		t.Fatal(err)
	}
	next := recordingDriver(t, f, recordDir, "10.0.0.8")
	f.inUse = syscall.EBUSY
	if err := next.Activate(t.Context()); err == nil ||
		!strings.Contains(err.Error(), "10.0.0.9:/srv/nas is still mounted on /mnt/pve/nas because files are open") {
		t.Errorf("while it is in use: %v", err)
	}
	f.inUse = nil
	if err := next.Activate(t.Context()); err != nil || len(f.mounts) != 2 ||
		!strings.Contains(f.mounts[1], "10.0.0.8:/srv/nas") {
		t.Errorf("mounted %v, %v", f.mounts, err)
	}
}

func TestOnlyOwnUnusedMountsAreUnmounted(t *testing.T) {
	for name, tc := range map[string]struct {
		byHand, named, busy bool
		stays               bool
	}{
		"a removed storage":    {},
		"a configured storage": {named: true, stays: true},
		"a storage in use":     {busy: true, stays: true},
		"a manual mount":       {byHand: true, stays: true},
	} {
		f, recordDir := &fake{}, t.TempDir()
		if tc.byHand {
			f.table = mountedExport
		}
		d := recordingDriver(t, f, recordDir, "10.0.0.9")
		if err := d.Activate(t.Context()); err != nil {
			t.Fatal(err)
		}
		if tc.busy {
			f.inUse = syscall.EBUSY
		}
		var keep []mount.Mount
		if tc.named {
			keep = append(keep, d.Mount())
		}
		for range 2 { // idempotent
			if err := d.records().UnmountUnused(t.Context(), keep); (err != nil) != tc.busy {
				t.Errorf("%s: %v", name, err)
			}
		}
		if stays := f.table != ""; stays != tc.stays {
			t.Errorf("%s: mounted %v", name, stays)
		}
	}
}
