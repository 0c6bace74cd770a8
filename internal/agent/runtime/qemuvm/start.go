package qemuvm

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"slices"

	"sauh.dev/sauh/internal/agent/guests/guest"
	corememory "sauh.dev/sauh/internal/core/memory"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qemu"
)

// StartSpec makes the taps, starts the process and gives it its share of the processors; nothing is left when it fails. What the guest asks
// for and can run without is no error: it is said.
func (s *Runtime) StartSpec(ctx context.Context, spec qemu.Spec, group sys.Cgroup, say guest.Logf) (*guest.Process, error) {
	spec, err := forInstalledQEMU(ctx, spec)
	if err != nil {
		return nil, err
	}
	spec.Disks = slices.Clone(spec.Disks)
	for i, d := range spec.Disks {
		spec.Disks[i].Served = d.TPM != "" && s.ReplicatesDisk != nil && s.ReplicatesDisk(spec.VMID, d.ID)
	}
	if !slices.Contains(spec.MachineOptions, qemu.NoMemoryMerging) && s.Delegated(ctx, spec.VMID) {
		spec.MachineOptions = append(slices.Clone(spec.MachineOptions), qemu.NoMemoryMerging)
	}
	for _, line := range spec.Overrides() {
		say("NOTE: %s", line)
	}
	p, err := s.Launch(ctx, spec, group, say)
	if err != nil {
		return nil, err
	}
	return NewVM(p, spec.Incoming, s.Log).Entry, nil
}

// launch is the part of StartSpec that changes the machine.
func (s *Runtime) launch(ctx context.Context, spec qemu.Spec, group sys.Cgroup, say guest.Logf) (*qemu.Process, error) {
	if err := LimitMemory(group, spec, spec.MemoryMiB); err != nil {
		return nil, err
	}
	for _, n := range spec.NICs {
		if err := s.makeTap(ctx, spec, n); err != nil {
			removeTaps(ctx, s.Log, spec)
			return nil, fmt.Errorf("%s: %w", n.ID, err)
		}
	}
	shareProcessors(group, spec, say)
	p, err := qemu.Start(ctx, spec, string(group))
	if err != nil {
		removeTaps(context.WithoutCancel(ctx), s.Log, spec)
		return nil, err
	}
	if spec.Affinity != nil {
		if err := sys.PinProcess(p.PID(), spec.Affinity); err != nil {
			say("WARN: cannot apply affinity, the guest runs on all CPUs: %v", err)
		}
	}
	return p, nil
}

// makeTap makes the node's end of a card of the guest's that is on a bridge. What is to be filtered there is, from the first packet on.
func (s *Runtime) makeTap(ctx context.Context, spec qemu.Spec, n qemu.NIC) error {
	if n.Tap == "" {
		return nil
	}
	if err := s.PrepareNICs(ctx, spec.VMID); err != nil {
		return err
	}
	t := network.Tap{Name: n.Tap, Bridge: n.Bridge, MTU: n.MTU, Tag: n.Tag, BytesPerSecond: n.RateBytes, MultiQueue: n.Queues > 1, Owner: spec.User}
	for _, r := range n.Trunks {
		t.Trunks = append(t.Trunks, network.Range(r))
	}
	return network.EnsureTap(ctx, t)
}

// shareProcessors gives a guest's cgroup its limit and weight.
func shareProcessors(group sys.Cgroup, spec qemu.Spec, say guest.Logf) {
	if spec.CPULimit == 0 && spec.CPUUnits == 0 {
		return
	}
	err := group.ShareCPU(spec.CPULimit, spec.CPUUnits)
	if errors.Is(err, fs.ErrNotExist) {
		err = errors.New("the cgroup cpu controller is not available on this node")
	}
	if err != nil {
		say("WARN: cpulimit and cpuunits have no effect: %v", err)
	}
}

func removeTaps(ctx context.Context, log *slog.Logger, s qemu.Spec) {
	for _, n := range s.NICs {
		if n.Tap == "" {
			continue
		}
		if err := network.RemoveTap(ctx, n.Tap); err != nil {
			log.Warn("cannot remove tap device", "tap", n.Tap, "err", err)
		}
	}
}

// LimitMemory keeps a guest's process from taking more memory than it can need. Its cgroup must be there. It is called again when the guest gets more.
func LimitMemory(group sys.Cgroup, s qemu.Spec, mib int64) error {
	b := corememory.BoundOf(mib+s.DiskCacheMiB(), s.Accel == qemu.TCG)
	err := group.BoundMemory(b.Slowed<<20, b.Ended<<20)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return nil // weigh has said that there is no such controller
	}
	return fmt.Errorf("set the memory limit of guest %s: %w", s.VMID, err)
}
