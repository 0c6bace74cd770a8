package migration

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/agent/runtime/metrics"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	corehealth "sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
)

// sendHistory sends a guest's metrics history to target. It runs after the migration, so that the guest never waits for
// it. A failure does not fail the migration; the history then stays here for a day, in case the guest returns.
func (d *Source) sendHistory(ctx context.Context, id model.VMID, target string, logf func(format string, args ...any)) {
	name := metrics.GuestHistory(id)
	data, err := d.History.Export(time.Now(), name)
	if err == nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), notifyTimeout)
		defer cancel()
		_, err = d.Peers.Call[struct{}](ctx, target, "migrate/history", metrics.HistoryRequest{VMID: id, History: data})
	}
	if err != nil {
		logf("NOTE: the guest's metrics history was not transferred to %s: %v", target, err)
		return
	}
	d.History.Forget(name)
}

// panickedRequest tells the target of a migration that the guest's kernel has panicked and was not reset since. QEMU
// reports a panic only on the source.
type panickedRequest struct {
	VMID model.VMID `json:"vmid"`
}

// notifyTimeout limits a notification of the target. A target that misses a panic notification considers the guest
// healthy.
const notifyTimeout = 5 * time.Second

// notifyPanic tells target if the kernel of a migrated guest has panicked. p is the exited source process, whose events
// were all received up to the switchover, so this covers a panic at any point of the migration.
func (d *Source) notifyPanic(
	ctx context.Context, id model.VMID, p *qemuvm.VM, target string, logf func(format string, args ...any),
) {
	if p.Entry.Health().Fault != corehealth.FaultPanicked {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), notifyTimeout)
	defer cancel()
	if _, err := d.Peers.Call[struct{}](ctx, target, "migrate/panicked", panickedRequest{id}); err != nil {
		logf("cannot notify %s of the guest's kernel panic, so it will not reset the guest: %v", target, err)
		return
	}
	logf("notified %s of the guest's kernel panic", target)
}

// panicked records a kernel panic that the source of an incoming guest has seen. It does not apply to a process that
// was started on this node.
func (a *Target) panicked(_ context.Context, peer string, r panickedRequest) (struct{}, error) {
	p := qemuvm.Of(a.Processes.Get(r.VMID))
	if p == nil || !p.Spec().Incoming {
		return struct{}{}, model.Errorf(model.ErrNotFound, "guest %s has no migrated process on %s", r.VMID, a.Node)
	}
	a.Log.Warn("incoming guest has a kernel panic", "vmid", r.VMID, "from", peer)
	select {
	case p.PanickedAtSource <- struct{}{}:
	default: // an earlier notification is still pending
	}
	return struct{}{}, nil
}
