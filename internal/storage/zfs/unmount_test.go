package zfs

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// preload builds a library from testdata that changes the behavior of zfs-fuse.
func preload(t *testing.T, name string) (library string) {
	t.Helper()
	needZFS(t)
	if os.Getenv(machineEnv) != "" {
		t.Skip("applies to zfs-fuse only")
	}
	if _, err := exec.LookPath("gcc"); err != nil {
		t.Skip("needs gcc")
	}
	library = filepath.Join(t.TempDir(), name+".so")
	must(t, command("gcc", "-shared", "-fPIC", "-o", library, "testdata/"+name+".c"))
	return library
}

func TestCommandsSurviveADaemonThatIsPreemptedDuringAnUnmount(t *testing.T) {
	library := preload(t, "slowclose")
	j := &job{t: t, id: "100-0", source: node(t), target: secondDaemon(t, "LD_PRELOAD="+library)}
	_, err := j.source.Allocate(t.Context(), storage.Allocation{VMID: 100, Name: "vm-100-disk-0", Size: units.MiB})
	must(t, err)
	for pattern := 1; pattern <= 3; pattern++ { // reading the replica mounts it, and each cycle unmounts it
		j.write(pattern)
		j.wantSync(pattern == 1, pattern)
	}
}
