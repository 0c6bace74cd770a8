package client

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// CheckMigration reports where a guest can be migrated. Of r it uses Target and TargetStorage, which may be empty.
func (c *Client) CheckMigration(
	ctx context.Context, node string, id model.VMID, r api.MigrateRequest,
) (api.MigrationCheck, error) {
	var out struct {
		Check api.MigrationCheck `json:"check"`
	}
	params := values("target", r.Target, c.byKind("targetstorage", "target-storage"), r.TargetStorage)
	err := c.get(ctx, c.guestPath(node, id)+"/migrate", params, &out)
	return out.Check, err
}
