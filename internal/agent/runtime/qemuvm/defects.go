package qemuvm

import (
	"context"

	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/vm/qemu"
)

// forInstalledQEMU returns spec with the workarounds for the QEMU that a start would run now.
func forInstalledQEMU(ctx context.Context, spec qemu.Spec) (qemu.Spec, error) {
	version, err := qemu.QEMUVersion(ctx)
	return spec.ForQEMU(qemubug.Parse(version)), err
}

// Exposures lists the QEMU defects that concern the guest.
func (i vmInstance) Exposures() []qemubug.Exposure {
	return i.vm.Exposures()
}
