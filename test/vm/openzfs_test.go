//go:build lab && openzfs

package vmtest

import (
	"os"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/lab/image"
)

// fuseOnlyTests matches the tests of storage/zfs to skip: those specific to zfs-fuse, and one that needs many random
// bytes, which are slow to generate under emulation.
const fuseOnlyTests = "TestHungPool|TestVolumesSurviveDaemonRestart|TestAPoolWithoutAMountPoint|" +
	"TestZvolsPassTheSuite|TestOpenZFSCommandLines|TestCancelledImport"

// Runs the tests of storage/zfs in a VM whose kernel has OpenZFS.
func TestTheZFSDriverWorksWithOpenZFS(t *testing.T) {
	tests := compile(t, "test", "-c", "sauh.dev/sauh/internal/storage/zfs")
	for name, part := range map[string]struct{ args, passed string }{
		"suite": {"-test.run=^TestVolumesPassTheSuite", "--- PASS: TestVolumesPassTheSuite"},
		"rest":  {"-test.skip=TestVolumesPassTheSuite|" + fuseOnlyTests, "--- PASS: TestInterruptedTransferIsResumed"},
	} {
		t.Run(name, func(t *testing.T) {
			if printed := runWithOpenZFS(t, tests, part.args); !strings.Contains(printed, part.passed) {
				t.Errorf("the output lacks %q", part.passed)
			}
		})
	}
}

// Runs a guest (package nested) from a zvol in that VM.
func TestAGuestRunsFromZvols(t *testing.T) {
	runWithOpenZFS(t, compile(t, "test", "-c", "-tags", "vm", "sauh.dev/sauh/test/vm/zvol"))
}

// Runs containers on zvols and subvolumes in that VM.
func TestContainersRunOnZFS(t *testing.T) {
	tests := compile(t, "test", "-c", "-tags", "vm", "sauh.dev/sauh/test/vm/containers")
	if printed := runWithOpenZFS(t, tests, "-test.run=ZFS"); strings.Count(printed, "--- PASS: Test") != 4 {
		t.Error("not all tests ran")
	}
}

// runWithOpenZFS is like runInVM, for a test binary that needs OpenZFS.
func runWithOpenZFS(t *testing.T, tests string, args ...string) (printed string) {
	t.Helper()
	made := os.Getenv("SAUH_OPENZFS")
	if made == "" {
		t.Fatal("needs OpenZFS for a kernel of its own: run make test-full AREA=openzfs")
	}
	init := compile(t, "build", "sauh.dev/sauh/test/vm/openzfs")
	return runInVMWith(t, 2, image.DirectOptions{
		Kernel: image.StandardKernel, Modules: strings.Fields(hostModules + containerModules), Init: init,
		Programs: map[string]string{"tests": tests},
	},
		[]string{"-virtfs", "local,path=" + made + ",mount_tag=openzfs,security_model=none,readonly=on"}, args...)
}
