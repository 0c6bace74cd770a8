package agent

import (
	"context"

	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// resolver answers qemu.FromConfig's questions from this node's storages and the nodes' records.
type resolver struct {
	set    storageSet
	host   *hostInfo
	roster roster
}

// CommonCPU implements qemu.Resolver.
func (r resolver) CommonCPU(accel string) []string { return r.roster.commonCPU(accel) }

// File implements qemu.Resolver.
func (r resolver) File(ctx context.Context, volid string) (string, storage.Format, error) {
	return r.set.file(ctx, volid)
}

// Direct implements qemu.Resolver.
func (r resolver) Direct(path string) bool { return qemu.ProbeDirect(path) }

// Machine implements qemu.Resolver.
func (r resolver) Machine(ctx context.Context, name string) (string, error) {
	return qemu.ResolveMachine(ctx, name)
}

// Host implements qemu.Resolver.
func (r resolver) Host() qemu.Host { return r.host.abilities() }

// MTU implements qemu.Resolver.
func (r resolver) MTU(bridge string) int { return network.MTU(bridge) }
