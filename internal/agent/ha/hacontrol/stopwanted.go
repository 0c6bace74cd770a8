package hacontrol

import (
	"context"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// errStopNotWanted ends a stop that the requested state does not ask for any more.
var errStopNotWanted = model.Errorf(model.ErrConflict, "the requested state changed, so the guest will not be stopped by force; it keeps running unless it "+
	"responds to the shutdown request")

// whileStopWanted is ctx until the requested state of the guest is changed to one that does not ask for a stop. release ends it, and
// must be called.
func (w *Worker) whileStopWanted(ctx context.Context, id model.VMID) (while context.Context, release func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	changed, unsubscribe := w.Mirror.Subscribe(state.HAResourcesKey)
	began, _ := w.Requested(id)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			if now, ok := w.Requested(id); ok && now != began && now != pveconf.HAStopped && now != pveconf.HADisabled {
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

// Requested is the state asked for, "" for a guest that is no HA resource; not ok while that cannot be read.
func (w *Worker) Requested(id model.VMID) (current pveconf.HAState, ok bool) {
	all, err := storecache.Decode(w.Mirror.Snapshot(), state.HAResourcesKey, pveconf.ParseHAResources)
	return guest.StatesOf(all.Value)[id], err == nil
}
