package nodestatus

import (
	"context"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/load"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/health"
	"sauh.dev/sauh/internal/vm/qemu"
)

// These give the package's external tests, which use the agenttest fixture, access to its internals.

const ConfirmAfter = confirmAfter

func (h *Health) Returning() *func() []string { return &h.recovering }

func (h *Health) UnconfirmedFunc() *func() []string { return &h.unconfirmed }

func (h *Health) HoldReason(id model.VMID) string { return h.holdReason(id) }

func (h *Health) Publish(ctx context.Context, reportLosses bool) { h.publish(ctx, reportLosses) }

func (h *Health) State() *func() health.State { return &h.state }

func (h *Health) Step(ctx context.Context) { h.step(ctx) }

func (h *Health) CanReportLosses() bool { return h.canReportLosses() }

func (h *Health) Targets() ([]health.Target, []string, error) { return h.targets() }

func (h *Health) Watch() **health.Node { return &h.monitor }

func (i *Idle) Update(ctx context.Context) { i.update(ctx) }

func (l *Load) Failed() *bool { return &l.failed }

func (l *Load) Update(ctx context.Context) { l.update(ctx) }

func (l *Load) Read(snap storecache.Snapshot) (load.Reading, error) { return l.read(snap) }

func (d PanicRecords) Has(id model.VMID, f qemu.Facts) bool { return d.has(id, f) }

func (d PanicRecords) Set(id model.VMID, f qemu.Facts, panicked bool) error {
	return d.set(id, f, panicked)
}
