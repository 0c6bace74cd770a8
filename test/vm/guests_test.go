//go:build lab && breaks

package vmtest

import (
	"testing"

	"sauh.dev/sauh/internal/lab/image"
)

// These tests run a guest (package nested) inside an emulated VM, because only that VM's kernel supports the storage.

func TestGuestOnNFSSurvivesAServerOutage(t *testing.T) {
	init := compile(t, "test", "-c", "-tags", "vm", "sauh.dev/sauh/test/vm/nfs")
	runInVM(t, 2, image.DirectOptions{Kernel: image.StandardKernel, Modules: nfsModules(), Init: init},
		"-test.run=^TestGuestStallsDuringServerOutage")
}

func TestAGuestRunsFromVolumesOfLVM(t *testing.T) {
	init := compile(t, "build", "sauh.dev/sauh/test/vm/init")
	tests := compile(t, "test", "-c", "-tags", "vm", "sauh.dev/sauh/test/vm/lvm")
	runInVM(t, 2, image.DirectOptions{
		Kernel: image.StandardKernel, Modules: lvmModules(), Init: init, Programs: map[string]string{"tests": tests},
	})
}
