package provision

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// checkSnippets refuses a change that gives an HA resource a local snippet that could not be copied to another node.
func (x *Editor) checkSnippets(ctx context.Context, id model.VMID, old, next *pveconf.Guest) error {
	if err := x.Creator.Snippets.CheckLimits(ctx, id, old, next); err != nil && x.Resources.IsManaged(id) {
		return err
	}
	return nil
}
