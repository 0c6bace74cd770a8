package lxcct

import (
	"context"
	"errors"
	"strconv"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/protocol/dirty"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/ct/volumeserver"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

// viewTimeout bounds the deletion of views that nothing needs. The next start repeats it.
const viewTimeout = 10 * time.Second

// views returns the views of a volume of a container, which is nil if it is stopped.
func (r *Runtime) views(id model.VMID, c *Container, volume string) (dirty.Views, error) {
	v := dirty.Views{Volume: volume, Guest: id, Run: "0"}
	if c != nil {
		v.Run = strconv.FormatInt(c.Started().UnixMilli(), 36)
	}
	name, _ := state.VolumeStorage(volume)
	drv, err := r.Storage(name)
	if v.Driver, _ = drv.(storage.Viewer); v.Driver == nil && err == nil {
		err = model.Errorf(model.ErrUnavailable, "storage %s no longer has snapshots; restart container %s", name, id)
	}
	return v, err
}

// deleteViews deletes the views of a volume that match.
func (r *Runtime) deleteViews(
	ctx context.Context, id model.VMID, c *Container, volume string, match func(dirty.Views, storage.View) bool,
) error {
	views, err := r.views(id, c, volume)
	if err != nil {
		return err
	}
	return views.Delete(ctx, func(view storage.View) bool { return match(views, view) })
}

// deleteViews deletes the matching views of a container's volumes, and logs a failure.
func (c *Container) deleteViews(ctx context.Context, mounts []lxc.Mount, match func(dirty.Views, storage.View) bool) {
	ctx, cancel := context.WithTimeout(ctx, viewTimeout)
	defer cancel()
	id := c.Spec().VMID
	for _, m := range mounts {
		if m.Gauge == nil {
			continue
		}
		if err := c.runtime.deleteViews(ctx, id, c, m.Volume, match); err != nil &&
			!errors.Is(ctx.Err(), context.Canceled) {
			c.runtime.Log.Warn("cannot delete temporary snapshots", "vmid", id, "volume", m.Volume, "err", err)
		}
	}
}

// freeViews deletes the views that a crash has left. Then, until ctx ends, it deletes those that are retained for the
// next backup whenever their storage runs low.
func (c *Container) freeViews(ctx context.Context) {
	c.deleteViews(ctx, c.Spec().Mounts, dirty.Views.IsOfEarlierRun)
	for interval := time.Second; wait.Sleep(ctx, interval); {
		var low []lxc.Mount
		for _, m := range c.Spec().Mounts {
			if m.Gauge != nil && c.FreeSpace(m.Key) < 2*volumeserver.Reserve {
				low = append(low, m)
			}
		}
		c.deleteViews(ctx, low, dirty.Views.IsBackupBase)
		if interval = time.Second; len(low) > 0 {
			interval = viewTimeout
		}
	}
}
