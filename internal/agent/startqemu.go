package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qemu"
)

// sayer is told, in the manner of fmt.Printf, what whoever starts a guest should know.
type sayer func(format string, args ...any)

// startQEMU makes the taps, starts the process and gives it its share of the processors; nothing is left when it fails. What the guest asks
// for and can run without is no error: it is said.
func (s *starter) startQEMU(ctx context.Context, spec qemu.Spec, say sayer) (*qemu.Process, error) {
	if err := s.memory.bound(spec, spec.MemoryMiB); err != nil {
		return nil, err
	}
	for _, n := range spec.NICs {
		if err := s.makeTap(ctx, spec, n); err != nil {
			removeTaps(ctx, s.log, spec)
			return nil, fmt.Errorf("%s: %w", n.ID, err)
		}
	}
	group := sys.Cgroup(s.paths.cgroupOf(spec.VMID.String()))
	shareProcessors(group, spec, say)
	p, err := qemu.Start(ctx, spec, string(group))
	if err != nil {
		removeTaps(context.WithoutCancel(ctx), s.log, spec)
		return nil, err
	}
	if spec.Affinity != nil {
		if err := sys.PinProcess(p.PID(), spec.Affinity); err != nil {
			say("WARN: affinity: the guest runs on all processors: %v", err)
		}
	}
	return p, nil
}

// makeTap makes the node's end of a card of the guest's that is on a bridge. What is to be filtered there is, from the first packet on.
func (s *starter) makeTap(ctx context.Context, spec qemu.Spec, n qemu.NIC) error {
	if n.Tap == "" {
		return nil
	}
	if err := s.filter.ready(ctx, spec.VMID); err != nil {
		return err
	}
	t := network.Tap{Name: n.Tap, Bridge: n.Bridge, MTU: n.MTU, Tag: n.Tag, BytesPerSecond: n.RateBytes, MultiQueue: n.Queues > 1, Owner: spec.User}
	for _, r := range n.Trunks {
		t.Trunks = append(t.Trunks, network.Range(r))
	}
	return network.EnsureTap(ctx, t)
}

// shareProcessors gives a guest's cgroup its limit and weight.
func shareProcessors(group sys.Cgroup, spec qemu.Spec, say sayer) {
	if spec.CPULimit == 0 && spec.CPUUnits == 0 {
		return
	}
	err := group.ShareCPU(spec.CPULimit, spec.CPUUnits)
	if errors.Is(err, fs.ErrNotExist) {
		err = errors.New("this node's cgroups have no controller cpu")
	}
	if err != nil {
		say("WARN: cpulimit and cpuunits have no effect: %v", err)
	}
}
