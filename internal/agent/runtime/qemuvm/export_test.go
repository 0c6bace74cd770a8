package qemuvm

import (
	"context"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/vm/qemu"
)

// These give the package's external tests, which use the agenttest fixture, access to its internals.

func (x *Hotplug) IsInEffect(ctx context.Context, now qemu.Spec, conf *pveconf.Guest, key string) (bool, error) {
	return x.isInEffect(ctx, now, conf, key)
}

func (s *Runtime) MakeTap(ctx context.Context, spec qemu.Spec, n qemu.NIC) error {
	return s.makeTap(ctx, spec, n)
}
