//go:build room && breaks

package vmtest

import (
	"testing"

	"sauh.dev/sauh/internal/lab/image"
)

// Guests in a machine that is emulated itself, because only there is a kernel that has their storage: package nested has them.

func TestAGuestOnNFSOutlivesItsServersAbsence(t *testing.T) {
	init := compile(t, "test", "-c", "-tags", "vm", "sauh.dev/sauh/test/vm/nfs")
	passes(t, 2, image.DirectOptions{Kernel: image.StandardKernel, Modules: nfsModules(), Init: init}, "-test.run=^TestAGuestStandsStill")
}

func TestAGuestRunsFromVolumesOfLVM(t *testing.T) {
	init := compile(t, "build", "sauh.dev/sauh/test/vm/init")
	tests := compile(t, "test", "-c", "-tags", "vm", "sauh.dev/sauh/test/vm/lvm")
	passes(t, 2, image.DirectOptions{Kernel: image.StandardKernel, Modules: lvmModules(), Init: init, Programs: map[string]string{"tests": tests}})
}
