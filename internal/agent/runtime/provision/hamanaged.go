package provision

import (
	"context"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// checkHAManaged refuses a planned guest that no other node could start. A new guest has no replicas.
func (o *Provisioner) checkHAManaged(ctx context.Context, id model.VMID, plan *newGuest) error {
	set, err := o.Creator.Storages.Cached()
	if err != nil {
		return err
	}
	if why := plan.Config.HostAccess(); why != "" {
		return model.Invalidf("ha-managed", "%s, so HA could not recover the guest; create it without HA", why)
	}
	disks := slices.DeleteFunc(plan.Config.Disks(), plan.creates)
	for _, v := range plan.volumes {
		disks = append(disks, pveconf.Disk{Key: v.key, Volume: v.storage + ":" + v.alloc.Name})
	}
	if why := set.LocalReason(state.EssentialDisks(disks, set.All)); why != "" {
		return model.Invalidf("ha-managed", "%s, so no other node could start the guest; use a shared storage, or "+
			"create the guest without HA and then run `sauh ha add %s`, which replicates it", why, id)
	}
	return o.Creator.Snippets.CheckLimits(ctx, id, nil, plan.Config)
}

// creates reports whether the disk's volume is still to be created.
func (g *newGuest) creates(d pveconf.Disk) bool {
	return slices.ContainsFunc(g.volumes, func(v newVolume) bool { return v.key == d.Key })
}

// addHAResource makes a new guest HA-managed. The requested state is the guest's current one.
func (o *Provisioner) addHAResource(ctx context.Context, id model.VMID, started bool, t *task.Task) error {
	requested := pveconf.HAStopped
	if started {
		requested = pveconf.HAStarted
	}
	o.Tasks.AwaitCache(ctx) // the resource is validated against the cached configuration
	sid := o.Files.Kind(id).SID(id)
	if err := o.AddHAResource(ctx, api.HAResource{SID: sid, State: string(requested)}); err != nil {
		return fmt.Errorf("the guest was created but is not HA-managed; retry with `sauh ha add %s`: %w", sid, err)
	}
	t.Logf("added HA resource %s with the requested state %s", sid, requested)
	return nil
}
