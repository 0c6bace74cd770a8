package qemu

import (
	"context"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/core/model"
)

// OfProxmoxVE reports whether a machine that ran was one of Proxmox VE's QEMU, by its name: "pc-i440fx-9.2+pve1".
func OfProxmoxVE(machine string) bool { return pveSuffix.MatchString(machine) }

// ForMemory turns s, which was made from a configuration, into the machine that a memory fits that was saved earlier: its type with
// the layout, and its processor, are those that ran then. The process waits for the memory as for a migration. A type that this node does
// not have is refused.
func (s Spec) ForMemory(ctx context.Context, machine, cpu string, r Resolver) (Spec, error) {
	if OfProxmoxVE(machine) {
		return Spec{}, model.Errorf(model.ErrInvalid, "the guest's memory state was saved by Proxmox VE and cannot be restored on this node: run `sauh vm "+
			"unlock %s` to discard it and boot the guest from its disks", s.VMID)
	}
	typ, layout, ok := splitMachine(machine)
	if !ok || layout > currentLayout || typ == "" {
		return Spec{}, model.Errorf(model.ErrInvalid, "the memory state was saved with machine type %q, which this node's Sauh version does not support: upgrade the node", machine)
	}
	if _, err := r.Machine(ctx, typ); err != nil {
		return Spec{}, fmt.Errorf("the memory state was saved with machine type %s: %w", typ, err)
	}
	if layout < layoutPlugs {
		s = s.withoutPlugs()
	}
	// An older version may have saved a guest that uses the offload. One that does not is unaffected by the offer.
	s.Globals = slices.DeleteFunc(slices.Clone(s.Globals), func(g string) bool { return slices.Contains(usoGlobals(), g) })
	s.Machine, s.Incoming, s.Paused = machine, true, true
	if cpu != "" {
		s.CPU = cpu
	}
	return s, nil
}
