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

// StartSpec creates the taps, starts the process and applies its CPU limits. A failure leaves nothing behind. Options
// that cannot be applied, but that the guest can run without, are logged as warnings.
func (s *Runtime) StartSpec(
	ctx context.Context, spec qemu.Spec, group sys.Cgroup, logf guest.Logf,
) (*guest.Process, error) {
	spec, err := forInstalledQEMU(ctx, spec)
	if err != nil {
		return nil, err
	}
	spec.Disks = slices.Clone(spec.Disks)
	for i, d := range spec.Disks {
		spec.Disks[i].ViaStorageDaemon = d.TPM != "" && s.ReplicatesDisk != nil && s.ReplicatesDisk(spec.VMID, d.ID)
	}
	if !slices.Contains(spec.MachineOptions, qemu.NoMemoryMerging) && s.Delegated(ctx, spec.VMID) {
		spec.MachineOptions = append(slices.Clone(spec.MachineOptions), qemu.NoMemoryMerging)
	}
	for _, line := range spec.Overrides() {
		logf("NOTE: %s", line)
	}
	p, err := s.Launch(ctx, spec, group, logf)
	if err != nil {
		return nil, err
	}
	return NewVM(p, spec.Incoming, s.Log).Entry, nil
}

// launch is the part of StartSpec that changes the host.
func (s *Runtime) launch(
	ctx context.Context, spec qemu.Spec, group sys.Cgroup, logf guest.Logf,
) (*qemu.Process, error) {
	if err := LimitMemory(group, spec, spec.MemoryMiB); err != nil {
		return nil, err
	}
	for _, n := range spec.NICs {
		if err := s.makeTap(ctx, spec, n); err != nil {
			removeTaps(ctx, s.Log, spec)
			return nil, fmt.Errorf("%s: %w", n.ID, err)
		}
	}
	applyCPULimits(group, spec, logf)
	p, err := qemu.Start(ctx, spec, string(group))
	if err != nil {
		removeTaps(context.WithoutCancel(ctx), s.Log, spec)
		return nil, err
	}
	if spec.Affinity != nil {
		if err := sys.PinProcess(p.PID(), spec.Affinity); err != nil {
			logf("WARN: cannot apply affinity, the guest runs on all CPUs: %v", err)
		}
	}
	return p, nil
}

// makeTap creates the tap of a bridged NIC. The firewall rules are in place before the first packet.
func (s *Runtime) makeTap(ctx context.Context, spec qemu.Spec, n qemu.NIC) error {
	if n.Tap == "" {
		return nil
	}
	if err := s.PrepareNICs(ctx, spec.VMID); err != nil {
		return err
	}
	t := network.Tap{
		Name: n.Tap, Bridge: n.Bridge, MTU: n.MTU, Tag: n.Tag, BytesPerSecond: n.RateBytes,
		MultiQueue: spec.NICQueues(n) > 1, Owner: spec.User,
	}
	for _, r := range n.Trunks {
		t.Trunks = append(t.Trunks, network.Range(r))
	}
	return network.EnsureTap(ctx, t)
}

// applyCPULimits sets the CPU limit and weight of a guest's cgroup.
func applyCPULimits(group sys.Cgroup, spec qemu.Spec, logf guest.Logf) {
	if spec.CPULimit == 0 && spec.CPUUnits == 0 {
		return
	}
	err := group.ShareCPU(spec.CPULimit, spec.CPUUnits)
	if errors.Is(err, fs.ErrNotExist) {
		err = errors.New("the cgroup cpu controller is not available on this node")
	}
	if err != nil {
		logf("WARN: cpulimit and cpuunits have no effect: %v", err)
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

// LimitMemory sets the memory limits of a guest's cgroup, which must exist, for mib of guest memory. It is called again
// after memory hotplug.
func LimitMemory(group sys.Cgroup, s qemu.Spec, mib int64) error {
	b := corememory.LimitsOf(mib+s.DiskCacheMiB(), s.Accel == qemu.TCG)
	err := group.LimitMemory(b.High<<20, b.Max<<20)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return nil // a missing memory controller is not an error
	}
	return fmt.Errorf("set the memory limit of guest %s: %w", s.VMID, err)
}
