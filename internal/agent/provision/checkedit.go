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
	_, err := x.plan(ctx, id, e)
	return err
}
