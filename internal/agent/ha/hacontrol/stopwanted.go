package hacontrol

import (
	"context"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// errStopNotWanted cancels a stop that the requested state no longer asks for.
var errStopNotWanted = model.Errorf(model.ErrConflict, "the requested state changed, so the guest will not be "+
	"stopped by force; it keeps running unless it responds to the shutdown request")

// whileStopWanted returns a context that is cancelled when the guest's requested state changes to one that needs no
// stop. The caller must call release.
func (w *Worker) whileStopWanted(ctx context.Context, id model.VMID) (stopCtx context.Context, release func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	changed, unsubscribe := w.Cache.Subscribe(state.HAResourcesKey)
	initial, _ := w.Requested(id)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			if current, ok := w.Requested(id); ok && current != initial && current != pveconf.HAStopped &&
				current != pveconf.HADisabled {
				cancel(errStopNotWanted)
				return
			}
			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
		}
	}()
	return ctx, func() {
		cancel(nil)
		<-done
		unsubscribe()
	}
}

// Requested returns a guest's requested state, or "" if it is not an HA resource. ok is false if the file is
// unreadable.
func (w *Worker) Requested(id model.VMID) (current pveconf.HAState, ok bool) {
	all, err := storecache.Decode(w.Cache.Snapshot(), state.HAResourcesKey, pveconf.ParseHAResources)
	return guest.StatesOf(all.Value)[id], err == nil
}
