//go:build vm

package lvm

import (
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/lvm"
	"sauh.dev/sauh/test/vm/nested"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	for _, err := range errs {
		if err != nil {
			t.Fatal(err)
		}
	}
}

// command runs a program that has to succeed.
func command(t *testing.T, line string) string {
	t.Helper()
	argv := strings.Fields(line)
	out, err := exec.CommandContext(t.Context(), argv[0], argv[1:]...).Output()
	if err != nil {
		t.Fatalf("%s: %v", line, err)
	}
	return strings.TrimSpace(string(out))
}

// group creates a volume group with a thin pool on a loop device in memory.
func group(t *testing.T) {
	t.Helper()
	const disk = "/tmp/disk"
	must(t, os.Setenv("DM_DISABLE_UDEV", "1"), os.WriteFile(disk, nil, 0o600), os.Truncate(disk, 600*units.MiB))
	command(t, "vgcreate --yes pve "+command(t, "losetup --find --show "+disk))
	command(t, "lvcreate --yes --type thin-pool --size 256m --poolmetadatasize 4m --name data pve")
}

// guestDisk imports the guest's image into a volume.
func guestDisk(t *testing.T, d storage.Driver) (volid, path string) {
	t.Helper()
	v, err := d.Import(t.Context(), storage.Allocation{VMID: 100}, nested.Image(t))
	must(t, err)
	image, err := d.Attach(t.Context(), v.ID)
	must(t, err)
	return v.ID, image.Path
}

func TestAGuestRunsFromVolumesOfLVM(t *testing.T) {
	group(t)
	t.Run("Thin", func(t *testing.T) {
		d, err := lvm.New(lvm.Config{Name: "thin", Group: "pve", ThinPool: "data"})
		must(t, err)
		volid, path := guestDisk(t, d)
		g := nested.Start(t, path)
		t.Logf("the guest writes after %v", g.More(t, 1))
		g.More(t, 100)
		before := g.Acknowledged()
		snapshots := d.(storage.Snapshotter)
		must(t, snapshots.Snapshot(t.Context(), volid, "one"))
		g.More(t, 100)
		g.Stop(t)
		nested.MustHave(t, path, g.Acknowledged())

		must(t, snapshots.Rollback(t.Context(), volid, "one"))
		_, err = d.Attach(t.Context(), volid)
		must(t, err)
		nested.MustHave(t, path, before)
		g = nested.Start(t, path)
		g.More(t, 100)
		g.Stop(t)
		nested.MustHave(t, path, max(before, g.Acknowledged()))
	})
	t.Run("Thick", func(t *testing.T) {
		d, err := lvm.New(lvm.Config{Name: "thick", Group: "pve"})
		must(t, err)
		volid, path := guestDisk(t, d)
		g := nested.Start(t, path)
		g.More(t, 100)
		if err := d.Detach(t.Context(), volid, time.Now()); !errors.Is(err, storage.ErrInUse) {
			t.Errorf("Detach while the guest runs: %v", err)
		}
		g.More(t, 100)
		g.Stop(t)
		must(t, d.Detach(t.Context(), volid, time.Now()))
		_, err = d.Attach(t.Context(), volid)
		must(t, err)
		nested.MustHave(t, path, g.Acknowledged())
	})
}
