package qemu

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"

	"sauh.dev/sauh/internal/core/model"
)

// Relocate converts s, the Spec of a guest running on another node, to the Spec of its migration target on this node.
// The guest-visible hardware stays the same; configuration changes since the start remain pending. The run directory,
// image paths, O_DIRECT support and AIO modes become this node's. runDir and accel are as for [FromConfig]. If this
// node lacks a feature, or a device ties the guest to its node, the error names the configuration key.
func Relocate(ctx context.Context, s Spec, runDir, accel string, r Resolver) (Spec, error) {
	if s.Accel == KVM && accel != KVM {
		return Spec{}, model.Errorf(model.ErrUnavailable,
			"kvm: the guest is running with KVM, which is not available on the target node")
	}
	typ, layout, ok := splitMachine(s.Machine)
	if !ok || layout > currentLayout {
		return Spec{}, model.Errorf(model.ErrInvalid, "the guest is running with machine type %s, "+
			"which this node's Sauh version does not support: upgrade the node, or migrate the guest offline",
			s.Machine)
	}
	_, err := r.Machine(ctx, typ)
	if err != nil {
		return Spec{}, fmt.Errorf("the guest is running with machine type %s: %w", typ, err)
	}
	s.RunDir, s.Incoming, s.Paused = runDir, true, true
	s.disableVhostIfUnusable(r.Host())
	if s.Disks, err = relocateDisks(ctx, s.Disks, r); err != nil {
		return Spec{}, err
	}
	for _, n := range s.NICs {
		if bridgeMTU := r.MTU(n.Bridge); n.Bridge != "" && bridgeMTU > 0 && n.MTU > bridgeMTU {
			return Spec{}, model.Errorf(model.ErrUnavailable, "%s has MTU %d, but bridge %s has MTU %d",
				n.ID, n.MTU, n.Bridge, bridgeMTU)
		}
	}
	for n, where := range s.Serials {
		if where != "" && where != "socket" {
			return Spec{}, model.Errorf(model.ErrUnavailable,
				"serial%d uses %s, a local device of the guest's current node", n, where)
		}
	}
	return s, nil
}

// relocateDisks resolves the image paths and I/O modes for this node.
func relocateDisks(ctx context.Context, disks []Disk, r Resolver) ([]Disk, error) {
	disks = slices.Clone(disks)
	for i := range disks {
		d := &disks[i]
		if d.Empty() {
			continue
		}
		if filepath.IsAbs(d.Volume) || d.Volume == hostCDROM {
			return nil, model.Errorf(model.ErrUnavailable, "%s uses the local file %s, which is not on a storage",
				d.ID, d.Volume)
		}
		image, err := r.Attach(ctx, d.Volume)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", d.ID, err)
		}
		d.Path, d.Format = image.Path, image.Format
		d.StaleLength = d.GrowsOnNFS()
		d.Direct = d.Direct && r.Direct(d.Path)
		*d = d.withAIO(r.Features(d.Volume), r.Host().IOURing)
	}
	return disks, nil
}
