package qemu

import (
	"context"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/core/model"
)

// IsProxmoxVEMachine reports whether a machine name, such as "pc-i440fx-9.2+pve1", comes from Proxmox VE's QEMU.
func IsProxmoxVEMachine(machine string) bool { return pveSuffix.MatchString(machine) }

// ForSavedState adapts s, which was built from a configuration, to a saved memory state: it uses the machine type,
// layout, CPU and maximum memory from the time of the save. The process waits for the state as for an incoming
// migration. ForSavedState fails if this node does not support the machine type.
func (s Spec) ForSavedState(ctx context.Context, machine, cpu string, r Resolver) (Spec, error) {
	if IsProxmoxVEMachine(machine) {
		return Spec{}, model.Errorf(model.ErrInvalid, "the guest's memory state was saved by Proxmox VE and cannot "+
			"be restored on this node: run `sauh vm unlock %s` to discard it and boot the guest from its disks", s.VMID)
	}
	typ, layout, ok := splitMachine(machine)
	if !ok || layout > currentLayout || typ == "" {
		return Spec{}, model.Errorf(model.ErrInvalid, "the memory state was saved with machine type %q, "+
			"which this node's Sauh version does not support: upgrade the node", machine)
	}
	if _, err := r.Machine(ctx, typ); err != nil {
		return Spec{}, fmt.Errorf("the memory state was saved with machine type %s: %w", typ, err)
	}
	if layout != layoutHotplug && layout != layoutHotplugQueues {
		s = s.withoutHotplug()
	}
	// An older version may have saved a guest that uses UDP segmentation offload, so offer it again. Other guests are
	// unaffected by that.
	s.Globals = slices.DeleteFunc(slices.Clone(s.Globals), func(g string) bool {
		return slices.Contains(usoGlobals(), g)
	})
	s.Machine, s.Incoming, s.Paused = machine, true, true
	if cpu != "" {
		s.CPU = cpu
		if s.Accel == KVM && s.MaxMemoryMiB > 0 { // the node that started the guest may have had another address width
			s.MaxMemoryMiB = savedMaxMemoryMiB(cpu)
			s.disableVhostIfUnusable(r.Host())
		}
	}
	return s, nil
}
