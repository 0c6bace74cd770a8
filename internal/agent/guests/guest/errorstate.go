package guest

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// clearErrorTimeout is how long a request waits for HA to clear the error state of a disabled resource.
const clearErrorTimeout = 10 * time.Second

// CheckNotFailed refuses a request for a resource in the error state, which HA would ignore. If the resource has been
// disabled, it waits for HA to clear the state: another requested state would cancel that.
func (h *Resources) CheckNotFailed(ctx context.Context, id model.VMID) error {
	key := model.HAStatusPrefix + h.SID(id)
	failed := func() bool {
		st, _ := storecache.Get[ha.Status](h.Cache.Snapshot(), key) // a damaged record does not block the request
		return st.Value.State == ha.StatusError
	}
	if !failed() {
		return nil
	}
	changed, stop := h.Cache.Subscribe(key, state.HAResourcesKey)
	defer stop()
	if err := state.AwaitCached(ctx, h.Store, h.Cache, state.HAResourcesKey); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, clearErrorTimeout)
	defer cancel()
	for failed() {
		if h.States()[id] != pveconf.HADisabled {
			return model.Errorf(model.ErrBusy, "service '%s' in error state, must be disabled and fixed first; "+
				"find the cause with `sauh ha explain %[1]s`, run `sauh ha set %[1]s --state disabled`, and retry",
				h.SID(id))
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return model.Errorf(model.ErrBusy, "%s is disabled, but HA has not cleared its error state yet; "+
				"check with `sauh ha status` that HA is armed and has a manager, and retry", h.SID(id))
		}
	}
	return nil
}
