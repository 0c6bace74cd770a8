package provision

import (
	"context"
	"maps"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// CheckEdit returns the reason for which an edit would be refused. It changes nothing.
func (x *Editor) CheckEdit(ctx context.Context, id model.VMID, e api.GuestEdit) error {
	e.Set = maps.Clone(e.Set)
	return x.check(ctx, id, e)
}

func (x *Editor) check(ctx context.Context, id model.VMID, e api.GuestEdit) error {
	next, volumes, err := x.plan(ctx, id, e)
	if err != nil || e.Reassign { // a reassignment has its own check, which knows where the volume comes from
		return err
	}
	return x.Creator.Quotas.Check(ctx, x.Creator.growth(id, next, volumes))
}
