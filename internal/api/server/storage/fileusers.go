package storage

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// fileUsers names the guests that use an ISO image or a snippet, and only counts those that the caller may not see.
func (h *Storages) fileUsers(ctx context.Context, c *rest.Call) (any, error) {
	volume, err := volumeID(c)
	if err != nil {
		return nil, err
	}
	all, err := h.storages.FileUsers(ctx, volume)
	out := api.FileUse{Guests: []api.FileUser{}}
	for _, g := range all {
		if c.Caller.Has("/vms/"+g.VMID.String(), "VM.Audit") {
			out.Guests = append(out.Guests, g)
		} else {
			out.Hidden++
		}
	}
	return out, err
}
