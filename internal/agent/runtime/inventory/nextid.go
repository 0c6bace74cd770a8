package inventory

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
)

// NextID implements api.Guests. It returns the lowest ID of the range that has never been used.
func (v *Inventory) NextID(ctx context.Context) (model.VMID, error) {
	taken, snap := v.storedIDs(ctx), v.Cache.Snapshot()
	for kv := range snap.All(state.NodesPrefix) {
		if _, id, ok := model.ParseGuestConfigKey(kv.Key); ok {
			taken[id] = true
		}
	}
	for _, o := range state.OrphansIn(snap) {
		taken[o.ID] = true
	}
	for id := range state.ReservationsIn(snap, time.Now()) {
		taken[id] = true
	}
	lower, upper, _ := state.DatacenterIn(snap).IDRange() // the default range, if it is invalid
	for id := lower; id < upper; id++ {
		// Many IDs share one model.DeletedKey, the store key that records destroyed guests, and earlier releases did
		// not record which of them was deleted. Those releases suggested the lowest free ID, so only the lowest ID of
		// such a key is assumed to have been used.
		listed, unnamed := deletionRecorded(snap, id)
		if !taken[id] && !listed && (!unnamed || id >= lower+model.DeletedKeys) {
			return id, nil
		}
	}
	return 0, model.Errorf(model.ErrExists, "unable to get any free VMID in range [%d, %d]; all have been used, so "+
		"widen it with `sauh config set next-id=lower=ID,upper=ID`, or choose an ID yourself", lower, upper)
}

func deletionRecorded(snap storecache.Snapshot, id model.VMID) (listed, unnamed bool) {
	kv, _ := snap.Get(model.DeletedKey(id))
	return model.ListsDeleted(kv.Value, id)
}

// MayHaveExisted implements api.Guests.
func (v *Inventory) MayHaveExisted(id model.VMID) bool {
	_, ok := v.Cache.Snapshot().Get(model.DeletedKey(id))
	return ok
}
