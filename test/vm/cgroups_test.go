//go:build lab

package vmtest

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/lab/image"
)

// The lab's cgroups have no controllers, so guest limits and CPU weights are tested in a VM whose kernel has them.
func TestKernelEnforcesGuestMemoryAndCPULimits(t *testing.T) {
	t.Parallel()
	init := compile(t, "build", "sauh.dev/sauh/test/vm/init")
	tests := compile(t, "test", "-c", "-tags", "vm", "sauh.dev/sauh/internal/agent/guests/guest")
	o := image.DirectOptions{
		Kernel: image.StandardKernel, Modules: strings.Fields(hostModules), Init: init,
		Programs: map[string]string{"tests": tests},
	}
	printed := runInVM(t, 1, o, "-test.run=^TestTheKernel")
	if strings.Count(printed, "--- PASS: TestTheKernel") != 3 {
		t.Error("not all tests ran")
	}
}
