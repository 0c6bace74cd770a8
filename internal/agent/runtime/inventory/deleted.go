package inventory

import "sauh.dev/sauh/internal/core/model"

// MayHaveExisted implements api.Guests.
func (v *Inventory) MayHaveExisted(id model.VMID) bool {
	_, ok := v.Mirror.Snapshot().Get(model.DeletedKey(id))
	return ok
}
