package client

import (
	"context"
	"net/url"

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
	params := url.Values{}
	for name, value := range map[string]string{"target": r.Target, "targetstorage": r.TargetStorage} {
		if value != "" {
			params.Set(name, value)
		}
	}
	err := c.get(ctx, guestPath(node, id)+"/migrate", params, &out)
	return out.Check, err
}
