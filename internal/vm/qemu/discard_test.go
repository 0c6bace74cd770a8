package qemu_test

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

func TestDisksThatIgnoreDiscardsAreRecognized(t *testing.T) {
	if !testutil.Privileged() {
		t.Skip("mounting requires root")
	}
	holes, noHoles := t.TempDir(), t.TempDir()
	testutil.Must(t, unix.Mount("ramfs", noHoles, "ramfs", 0, ""))
	defer unix.Unmount(noHoles, 0)
	for _, c := range []struct {
		path    string
		format  storage.Format
		version string
		want    error
	}{
		{holes + "/a", storage.Raw, "10.0.2", nil},
		{holes + "/a", storage.QCOW2, "10.0.2", qemu.ErrDiscardUnsafe},
		{noHoles + "/a", storage.QCOW2, "10.0.13", nil},
		{noHoles + "/a", storage.Raw, "10.0.13", qemu.ErrDiscardUnsupported},
		{"nfs://nas/vms/a", storage.Raw, "10.0.13", qemu.ErrDiscardUnsupported},
		{"rbd:vms/a", storage.Raw, "10.0.2", nil},
	} {
		d := qemu.Disk{Path: c.path, Format: c.format, QEMU: qemubug.Parse(c.version)}
		if err := d.CheckDiscards(t.Context()); !errors.Is(err, c.want) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
	testutil.Must(t, os.Remove(holes)) // fails unless the directory is empty
}
