package provision

import (
	"context"
	"fmt"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/quota"
	"sauh.dev/sauh/internal/storage"
)

// growth returns the quota change for a guest that gets conf and new volumes. A container's conf already has their
// sizes.
func (c *Creator) growth(id model.VMID, conf *pveconf.Guest, volumes []newVolume) quota.Change {
	return quota.Change{ID: id, Config: conf, NewVolumes: func(ctx context.Context) (sizes []int64, _ error) {
		for _, v := range volumes {
			if pveconf.IsMountKey(v.key) {
				continue
			}
			size, err := c.sizeOf(ctx, v)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", v.key, err)
			}
			sizes = append(sizes, size)
		}
		return sizes, nil
	}}
}

// sizeOf returns the size that a new volume will have.
func (c *Creator) sizeOf(ctx context.Context, v newVolume) (int64, error) {
	if v.file == "" || v.alloc.Size != 0 {
		return v.alloc.Size, nil
	}
	name, _ := state.VolumeStorage(v.guestDisk)
	drv, _ := c.Storages.Driver(name) // nil unless the image is a guest's disk
	if from, ok := drv.(storage.Copier); ok {
		src, release, err := from.Source(ctx, v.guestDisk, "")
		if err == nil {
			release()
		}
		return src.Size, err
	}
	src, err := storage.Inspect(ctx, v.file)
	return src.Size, err
}

// reserveNew counts a planned guest against its pool's limits. Under a cores limit, a container gets one core unless
// the request says otherwise.
func (c *Creator) reserveNew(ctx context.Context, id model.VMID, plan *newGuest) (release func(), err error) {
	if quota.Uncapped(plan.Config) && c.Quotas.CapsCores(id, plan.pool) {
		if err := plan.Config.Set("cores", "1"); err != nil {
			return nil, err
		}
	}
	conf := plan.Config
	if conf.Kind() == model.CT {
		conf = plan.withVolumes()
	}
	change := c.growth(id, conf, plan.volumes)
	change.Pool = plan.pool
	return c.Quotas.Reserve(ctx, change)
}

// commit creates an imported guest, whose ID may already be a member of a pool.
func (g *Importer) commit(ctx context.Context, id model.VMID, conf *pveconf.Guest, file []byte) error {
	release, err := g.Quotas.Reserve(ctx, quota.Change{ID: id, Config: conf})
	if err != nil {
		return err
	}
	defer release()
	n := state.NewGuest{Node: g.Node, ID: id, Kind: conf.Kind(), File: file, Traits: conf.Traits()}
	_, err = n.Commit(ctx, g.Store)
	return err
}
