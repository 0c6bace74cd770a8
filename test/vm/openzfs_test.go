//go:build room && openzfs

package vmtest

import (
	"os"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/lab/image"
)

// ofTheFuse are tests of storage/zfs that concern zfs-fuse alone, the stand-in for what is real here, and one that needs many random bytes, which are slow there.
const ofTheFuse = "TestAPoolThatHangs|TestVolumesAreThereAgain|TestAPoolWithoutAMountPoint|TestZvolsPassTheSuite|TestOpenZFSIsToldWhatToDo|TestAnImportThatIsStopped"

// The tests of storage/zfs run in a machine whose kernel has OpenZFS.
func TestTheZFSDriverWorksWithOpenZFS(t *testing.T) {
	tests := compile(t, "test", "-c", "sauh.dev/sauh/internal/storage/zfs")
	for name, part := range map[string]struct{ args, passed string }{
		"suite": {"-test.run=^TestVolumesPassTheSuite", "--- PASS: TestVolumesPassTheSuite"},
		"rest":  {"-test.skip=TestVolumesPassTheSuite|" + ofTheFuse, "--- PASS: TestACopyGoesOnWhereItBrokeOff"},
	} {
		t.Run(name, func(t *testing.T) {
			if said := passesWithOpenZFS(t, tests, part.args); !strings.Contains(said, part.passed) {
				t.Errorf("it did not say %q", part.passed)
			}
		})
	}
}

// A guest in that machine has its disk there: package nested has it.
func TestAGuestRunsFromZvols(t *testing.T) {
	passesWithOpenZFS(t, compile(t, "test", "-c", "-tags", "vm", "sauh.dev/sauh/test/vm/zvol"))
}

// passesWithOpenZFS is passes for a program of tests that need OpenZFS.
func passesWithOpenZFS(t *testing.T, tests string, args ...string) (said string) {
	t.Helper()
	made := os.Getenv("SAUH_OPENZFS")
	if made == "" {
		t.Fatal("needs OpenZFS for a kernel of its own: run make test-full AREA=openzfs")
	}
	init := compile(t, "build", "sauh.dev/sauh/test/vm/openzfs")
	return passesWith(t, 2, image.DirectOptions{Kernel: image.StandardKernel, Modules: strings.Fields(hostModules), Init: init, Programs: map[string]string{"tests": tests}},
		[]string{"-virtfs", "local,path=" + made + ",mount_tag=openzfs,security_model=none,readonly=on"}, args...)
}
