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

// QEMU returns the version of the process.
func (i vmInstance) QEMU() qemubug.Version { return i.vm.Spec().QEMU }
