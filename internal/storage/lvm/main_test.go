package lvm_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// The tests use their own volume groups on loop devices, and an LVM configuration that hides all other disks.
const lvmConf = `devices {
	filter = [ "a|^/dev/loop|", "a|^/dev/mapper/sauhtest|", "r|.*|" ]
	use_devicesfile = 0
	obtain_device_list_from_udev = 0
}
backup { backup = 0 archive = 0 }
activation { monitoring = 0 }
`

// pool is the thin pool that takes half of each group.
const pool = "data"

// groups are reused by the tests, because creating one is slow under emulation.
var groups struct {
	sync.Mutex
	free []string
	made []func() // functions that remove the groups
	dir  string
}

func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "sauh-lvm-")
	if err == nil {
		groups.dir = dir
		err = os.WriteFile(filepath.Join(dir, "lvm.conf"), []byte(lvmConf), 0o600)
	}
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	_ = os.Setenv("LVM_SYSTEM_DIR", dir)
	_ = os.Setenv("DM_DISABLE_UDEV", "1") // LVM creates the devices itself: the host's udev may lack its rules
	code := m.Run()
	for _, remove := range groups.made {
		remove()
	}
	_ = os.RemoveAll(dir)
	os.Exit(code)
}

// needLVM skips a test that this machine cannot run.
func needLVM(t *testing.T) {
	t.Helper()
	if !testutil.Privileged() {
		t.Skip("needs root")
	}
	if err := storage.Run(t.Context(), nil, nil, "dmsetup", "version"); err != nil {
		t.Skipf("this machine has no device-mapper (%v): test/vm runs these tests in a virtual machine", err)
	}
	if err := storage.Run(t.Context(), nil, nil, "lvm", "version"); err != nil {
		t.Skipf("needs lvm2: %v", err)
	}
}

func run(argv ...string) (string, error) {
	var out bytes.Buffer
	err := storage.Run(context.Background(), nil, &out, argv...)
	return strings.TrimSpace(out.String()), err
}

func must(t *testing.T, argv ...string) string {
	t.Helper()
	out, err := run(argv...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// disk is a loop device of size bytes.
func disk(t *testing.T, size int64) (path string, remove func()) {
	t.Helper()
	f, err := os.CreateTemp(groups.dir, "disk-")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := f.Truncate(size); err != nil {
		t.Fatal(err)
	}
	path = must(t, "losetup", "--find", "--show", f.Name())
	return path, func() { _, _ = run("losetup", "--detach", path); _ = os.Remove(f.Name()) }
}

// volumeGroup returns an empty volume group with extents of 1 MiB, the size of the volumes that the suite allocates,
// and an empty thin pool in it.
func volumeGroup(t *testing.T) string {
	t.Helper()
	needLVM(t)
	groups.Lock()
	defer groups.Unlock()
	if len(groups.free) == 0 {
		groups.free = append(groups.free, newGroup(t, 320*units.MiB, "130M"))
	}
	name := groups.free[0]
	groups.free = groups.free[1:]
	t.Cleanup(func() {
		if _, err := run("lvremove", "--yes", "--select", "lv_name!="+pool, name); err != nil {
			t.Error(err)
			return
		}
		groups.Lock()
		defer groups.Unlock()
		groups.free = append(groups.free, name)
	})
	return name
}

// newGroup creates a volume group that lasts until all tests have ended.
func newGroup(t *testing.T, size int64, thin string) string {
	t.Helper()
	path, remove := disk(t, size)
	name := fmt.Sprintf("sauhtest%d-%d", os.Getpid(), len(groups.made))
	groups.made = append(groups.made, func() {
		_, _ = run("vgremove", "--yes", "--force", name)
		remove()
	})
	must(t, "vgcreate", "--yes", "--physicalextentsize", "1m", name, path)
	must(t, "lvcreate", "--yes", "--type", "thin-pool", "--size", thin, "--poolmetadatasize", "2m", "--name", pool,
		name)
	return name
}
