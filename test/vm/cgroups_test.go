//go:build room

package vmtest

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/lab/image"
)

// The machine room's cgroups have no controllers, so what bounds and weighs guests runs in a machine whose kernel has them.
func TestTheKernelHoldsGuestsToTheirMemoryAndTheirShareOfTheProcessors(t *testing.T) {
	t.Parallel()
	init := compile(t, "build", "sauh.dev/sauh/test/vm/init")
	tests := compile(t, "test", "-c", "-tags", "vm", "sauh.dev/sauh/internal/agent/guests/guest")
	o := image.DirectOptions{Kernel: image.StandardKernel, Modules: strings.Fields(hostModules), Init: init, Programs: map[string]string{"tests": tests}}
	said := passes(t, 1, o, "-test.run=^TestTheKernel")
	if strings.Count(said, "--- PASS: TestTheKernel") != 3 {
		t.Error("not all of them ran")
	}
}
