package qemuvm

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// Resolver implements qemu.Resolver with this node's storages and the nodes' records.
type Resolver struct {
	Set    storages.Set
	Info   *hostinfo.Host
	Roster state.Roster
}

// CommonCPU implements qemu.Resolver.
func (r Resolver) CommonCPU(accel string) []string { return r.Roster.CommonCPU(accel) }

// Attach implements qemu.Resolver.
func (r Resolver) Attach(ctx context.Context, volid string) (storage.Attachment, error) {
	a, err := r.Set.Attach(ctx, volid)
	if errors.Is(err, storage.ErrNotFound) {
		err = r.Set.ExplainMissing(ctx, volid, err)
	}
	return a, err
}

// Direct implements qemu.Resolver.
func (r Resolver) Direct(path string) bool { return qemu.ProbeDirect(path) }

// Machine implements qemu.Resolver.
func (r Resolver) Machine(ctx context.Context, name string) (string, error) {
	return qemu.ResolveMachine(ctx, name)
}

// Host implements qemu.Resolver.
func (r Resolver) Host() qemu.Host {
	h := r.Info.Capabilities()
	h.VhostRegions = qemu.VhostRegions()
	return h
}

// MTU implements qemu.Resolver.
func (r Resolver) MTU(bridge string) int { return network.MTU(bridge) }
