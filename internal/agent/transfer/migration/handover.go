package migration

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/runtime/metrics"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	corehealth "sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
)

// handHistory gives target what was measured here of a guest that is there already, so that the guest never waits for it. A history is no reason for a move to
// fail: if it is not taken it stays here for a day, for a guest that comes back.
func (d *Source) handHistory(ctx context.Context, id model.VMID, target string, say func(format string, args ...any)) {
	name := metrics.GuestHistory(id)
	data, err := d.History.Copy(time.Now(), name)
	if err == nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), tellLimit)
		defer cancel()
		_, err = peer.Call[struct{}](ctx, d.Peers, target, "migrate/history", metrics.HistoryRequest{VMID: id, History: data})
	}
	if err != nil {
		say("NOTE: the guest's metrics history was not transferred to %s: %v", target, err)
		return
	}
	d.History.Forget(name)
}

// panickedRequest tells the node that a guest has migrated to that its kernel panicked before, and was not reset since. QEMU has told the source alone.
type panickedRequest struct {
	VMID model.VMID `json:"vmid"`
}

// tellLimit bounds the telling. Whom it does not reach takes the guest for well.
const tellLimit = 5 * time.Second

// handOver tells target what is known of a guest that has gone there, whose process p has ended here: until it stood still everything that its
// QEMU said was heard, whenever in the migration that was.
func (d *Source) handOver(ctx context.Context, id model.VMID, p *qemuvm.VM, target string, say func(format string, args ...any)) {
	if p.Entry.Health().Sick != corehealth.SickPanicked {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), tellLimit)
	defer cancel()
	if _, err := peer.Call[struct{}](ctx, d.Peers, target, "migrate/panicked", panickedRequest{id}); err != nil {
		say("cannot notify %s of the guest's kernel panic, so it will not reset the guest: %v", target, err)
		return
	}
	say("notified %s of the guest's kernel panic", target)
}

// panicked takes in what the source of a guest that has arrived here has seen. A process that did not arrive is another one.
func (a *Target) panicked(_ context.Context, peer string, r panickedRequest) (struct{}, error) {
	p := qemuvm.Of(a.Processes.Get(r.VMID))
	if p == nil || !p.Spec().Incoming {
		return struct{}{}, model.Errorf(model.ErrNotFound, "guest %s has no migrated process on %s", r.VMID, a.Node)
	}
	a.Log.Warn("incoming guest has a kernel panic", "vmid", r.VMID, "from", peer)
	select {
	case p.PanickedAtSource <- struct{}{}:
	default: // the token of an earlier word is still there
	}
	return struct{}{}, nil
}
