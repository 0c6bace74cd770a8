package provision

import (
	"context"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// These give the package's external tests, which use the agenttest fixture, access to its internals.

func (c *Creator) Destroy(ctx context.Context, id model.VMID, lost bool, t *task.Task) error {
	return c.destroy(ctx, id, api.DestroyRequest{Unreferenced: lost}, t)
}

func (c *Creator) PlanGuest(ctx context.Context, r api.CreateGuestRequest) (*newGuest, error) {
	return c.planGuest(ctx, r)
}

func (o *Provisioner) ResumeDestroy(ctx context.Context, id model.VMID) error {
	return o.resumeDestroy(ctx, o.Creator.destroys().Of(id))
}

var AddMAC = addMAC

func (g *Importer) AddFile(ctx context.Context, kind model.GuestKind, id model.VMID, file []byte) error {
	return g.addFile(ctx, kind, id, file)
}

func (o *Provisioner) RecoverNewVolumes(ctx context.Context, id model.VMID) error {
	return o.recoverNewVolumes(ctx, o.Creator.newVolumes().Of(id))
}

// RemoveParts is the last step in the cleanup of an interrupted creation.
func (c *Creator) RemoveParts(ctx context.Context, id model.VMID, storage string) error {
	return c.removeParts(ctx, id, &newVolumesRecord{}, storage)
}
