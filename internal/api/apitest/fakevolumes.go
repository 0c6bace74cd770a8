package apitest

import (
	"context"

	"sauh.dev/sauh/internal/api"
)

func (r filesRole) CopyVolume(ctx context.Context, c api.VolumeCopy) (string, error) {
	err := r.f.call("Files.CopyVolume", "%s to %s on %q", c.Volume, c.Target, c.TargetNode)
	return r.f.task(ctx, "imgcopy", 0, false), err
}
