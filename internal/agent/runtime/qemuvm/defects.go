package qemuvm

import (
	"context"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/vm/qemu"
)

// forInstalledQEMU returns spec with the workarounds for the QEMU that a start would run now.
func forInstalledQEMU(ctx context.Context, spec qemu.Spec) (qemu.Spec, error) {
	version, err := qemu.QEMUVersion(ctx)
	return spec.ForQEMU(qemubug.Parse(version)), err
}

// Exposures lists the QEMU defects that concern the guest.
func (i vmInstance) Exposures(ctx context.Context) ([]qemubug.Exposure, error) {
	return i.vm.Exposures(ctx)
}

// ApplyWorkarounds protects a VM that an earlier release started, as soon as it runs and no operation uses it. Doctor
// reports a VM for which that is not possible.
func (x *Hotplug) ApplyWorkarounds(ctx context.Context, id model.VMID, p *VM) {
	for ; ctx.Err() == nil && !p.Spec().QEMU.Known(); state.Sleep(ctx, followPause) {
		if status, err := p.Status(ctx); err != nil || !status.Running || p.Moving() != nil {
			continue
		}
		if f, err := x.Files.Own(id); err != nil || f.Config.Lock() != "" { // an interrupted operation is recovered first
			continue
		}
		unlock, err := x.Locks.TryLock(id, guest.LockDeviceSync)
		if err != nil {
			continue
		}
		err = p.ApplyWorkarounds(ctx)
		unlock()
		if err != nil {
			x.Log.Warn("cannot apply the workarounds for QEMU defects to the running guest", "vmid", id, "err", err)
		}
		return
	}
}
