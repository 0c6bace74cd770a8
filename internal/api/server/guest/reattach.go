package guest

import (
	"cmp"
	"context"
	"maps"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
)

// Reattach serves the configuration lines, such as CDs and unused volumes, that were dropped when a guest was recovered
// from a failed node.
type Reattach struct {
	reattach   api.GuestReattach
	guests     api.Guests
	checkOwner rest.OwnerCheck
}

// NewReattach returns a handler that uses the given dependencies.
func NewReattach(reattach api.GuestReattach, guests api.Guests, checkOwner rest.OwnerCheck) *Reattach {
	return &Reattach{reattach: reattach, guests: guests, checkOwner: checkOwner}
}

// Routes returns the routes that h serves.
func (h *Reattach) Routes() []rest.Route {
	const path = " /sauh/nodes/{node}/qemu/{vmid}/reattach"
	return rest.ForBothKinds(
		rest.OnNode("GET"+path, h.list),
		rest.WithTimeout(editTimeout, rest.OnNode("POST"+path, h.attach, rest.Text("only"), rest.Flag("discard"))),
	)
}

func (h *Reattach) list(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	return h.reattach.LeftBehind(ctx, id)
}

func (h *Reattach) attach(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	return h.reattach.Reattach(ctx, id, api.ReattachRequest{
		Only: c.Args["only"], Discard: c.Args.Bool("discard"),
		Allow: func(set map[string]string) error { return h.mayEdit(ctx, c, id, set) },
	})
}

// MayReattach refuses a user who may change neither disks nor CDs. The handler checks each line.
func MayReattach(c *rest.Call) error {
	return c.Caller.NeedAny(rest.GuestPath(c), "VM.Config.Disk", "VM.Config.CDROM")
}

// mayEdit runs the permission checks of a configuration edit that replaces no disk.
func (h *Reattach) mayEdit(ctx context.Context, c *rest.Call, id model.VMID, set map[string]string) error {
	if err := cmp.Or(maySet(c, "", maps.Clone(set)), mayAttach(ctx, h.guests, c, set)); err != nil ||
		c.Kind != model.CT {
		return err
	}
	cfg, err := h.guests.Config(ctx, id)
	if err != nil {
		return err
	}
	return mayEditContainer(c, cfg, api.GuestEdit{Set: set})
}
