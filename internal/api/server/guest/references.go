package guest

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// References serves the cluster settings that refer to a guest and are removed with it, such as its pool membership.
type References struct {
	guests     api.Guests
	references api.GuestReferences
}

// NewReferences returns a handler that uses the given dependencies.
func NewReferences(guests api.Guests, references api.GuestReferences) *References {
	return &References{guests, references}
}

// Routes returns the routes that h serves.
func (h *References) Routes() []rest.Route {
	return []rest.Route{rest.Handle("GET /sauh/guests/{vmid}/references", h.list, rest.VMID())}
}

func (h *References) list(ctx context.Context, c *rest.Call) (any, error) {
	if _, err := h.guests.Owner(ctx, c.Args.VMID()); err != nil {
		return nil, err
	}
	all, err := h.references.References(c.Args.VMID())
	return rest.OrEmpty(all, err)
}
