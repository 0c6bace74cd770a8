package storage

import (
	"context"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// copyVolume is for root only, as in Proxmox VE. A target without a storage is on the source's.
func (h *Files) copyVolume(ctx context.Context, c *rest.Call) (any, error) {
	volume, err := volumeID(c)
	if err != nil {
		return nil, err
	}
	target := c.Args["target"]
	if !strings.Contains(target, ":") {
		target = c.Args["storage"] + ":" + target
	}
	upid, err := h.files.CopyVolume(ctx, api.VolumeCopy{
		Volume: volume, Target: target, TargetNode: c.Args["target_node"],
	})
	return upid, err
}
