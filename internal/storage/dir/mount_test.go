package dir_test

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/testutil"
)

func TestADirectoryIsRefusedWhileItsFstabEntryIsNotMounted(t *testing.T) {
	mounted, unmounted, links := tmpfs(t, "1m"), t.TempDir(), t.TempDir()
	testutil.Must(t, os.Symlink(mounted, links+"/mounted"))
	testutil.Must(t, os.Symlink(unmounted, links+"/unmounted"))
	for _, c := range []struct{ path, entry, missing string }{
		{unmounted, unmounted + "/", unmounted},
		{unmounted + "/a b/vms", unmounted + `/a\040b`, unmounted + "/a b"},
		{links + "/unmounted/vms", unmounted, unmounted},
		{links + "/unmounted/vms", links + "/unmounted", links + "/unmounted"},
		{mounted + "/vms", mounted, ""},
		{links + "/mounted/vms", links + "/mounted", ""},
		{links + "/nas2", links + "/nas", ""},
	} {
		fstab := filepath.Join(t.TempDir(), "fstab")
		text := "/dev/sda1 / ext4\n/dev/sda2 none swap\n\n#old " + c.path + " nfs\nnas:/vms " + c.entry +
			" nfs nofail\n"
		testutil.Must(t, os.WriteFile(fstab, []byte(text), 0o600))
		create := dir.Creation{Record: fstab + ".seen", Base: true}
		_, err := open(t, dir.Config{Name: "nas", Path: c.path, Fstab: fstab, Create: create}).Capacity(t.Context())
		if c.missing == "" {
			testutil.Must(t, err)
		} else {
			testutil.WantErrorWith(t, err, storage.ErrUnreachable, "run `mount "+c.missing+"`")
		}
	}
	testutil.Must(t, os.Remove(unmounted)) // which fails unless it is empty
}

func TestAnFstabEntryThatIsMountedByHandDoesNotCount(t *testing.T) {
	for options, accepted := range map[string]bool{"rw,noauto": true, "noauto,x-systemd.automount": false} {
		path, fstab := t.TempDir(), filepath.Join(t.TempDir(), "fstab")
		testutil.Must(t, os.WriteFile(fstab, []byte("/dev/sdb1 "+filepath.Dir(path)+" ext4 "+options+" 0 0\n"), 0o600))
		_, err := open(t, dir.Config{Name: "nas", Path: path, Fstab: fstab}).Capacity(t.Context())
		if (err == nil) != accepted {
			t.Errorf("%s: got %v", options, err)
		}
	}
}

func TestUnmarkedParentMountIsAcceptedOnlyIfNetworkFileSystem(t *testing.T) {
	for source, accepted := range map[string]bool{"nas:/export": true, "//nas/share": true, "/dev/sdb1": false} {
		point := tmpfs(t, "1m")
		testutil.Must(t, unix.Mount(source, point, "tmpfs", 0, "size=1m"))
		defer unix.Unmount(point, 0)
		testutil.Must(t, os.Mkdir(point+"/vms", 0o755))
		d := open(t, dir.Config{Name: "nas", Path: point + "/vms", KnownMount: point + "/vms"})
		if _, err := d.Capacity(t.Context()); (err == nil) != accepted {
			t.Errorf("%s: got %v", source, err)
		}
	}
}

func TestAReadOnlyShareIsUsableWithoutAMarker(t *testing.T) {
	point := tmpfs(t, "1m")
	testutil.Must(t, unix.Mount("", point, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""))
	d := open(t, dir.Config{Name: "nas", Path: point, KnownMount: point})
	if got, marked, err := d.MarkMount(t.Context()); got != point || marked || err != nil {
		t.Errorf("got %q, %t, %v", got, marked, err)
	}
}
