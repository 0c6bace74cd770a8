package qemuvm

import (
	"context"
	"errors"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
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
	if a.Kind == storage.KindDirectory {
		return storage.Attachment{}, storage.ExplainSubvolume(volid)
	}
	if errors.Is(err, storage.ErrNotFound) {
		err = r.Set.ExplainMissing(ctx, volid, err)
	}
	return a, err
}

// Features implements qemu.Resolver. An unknown storage counts as shared.
func (r Resolver) Features(volid string) storage.Features {
	name, _ := state.VolumeStorage(volid)
	d, err := r.Set.Driver(name)
	if err != nil {
		return storage.Features{Shared: true}
	}
	return d.Features()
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
	h.VhostRegions, h.IOURing = qemu.VhostRegions(), h.IOURing && qemu.IOUringAllowed()
	h.OlderPeers = slices.ContainsFunc(r.Roster.Hosts(), func(n model.Node) bool {
		return n.Level == ha.MinLevel && !n.Lost
	})
	return h
}

// MTU implements qemu.Resolver.
func (r Resolver) MTU(bridge string) int { return network.MTU(bridge) }
