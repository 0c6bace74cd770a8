package guest

import (
	"context"
	"errors"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

// DetachDelay is how long a volume must have been idle before it is detached. An operation without the guest's lock,
// such as a replica's receiver, has that long between attaching a volume and opening it. It also spares a guest that
// restarts the cost of attaching its volumes again.
const DetachDelay = time.Minute

// DetachWhenIdle detaches the volumes of a guest whose process has exited, once no operation holds the guest's lock. It
// leaves them attached if the guest runs again, or if they are used in the meantime.
//
// It does not take the guest's lock, so it cannot make a start fail. A start that has attached a volume before the
// check holds the lock or has a process. One that does so afterwards makes storage.Driver.Detach fail, or waits for it.
func (c *Volumes) DetachWhenIdle(ctx context.Context, id model.VMID, disks []Disk) {
	for {
		idleSince := time.Now()
		if !wait.Sleep(ctx, c.DetachDelay) {
			return
		}
		if c.Locks.IsHeld(id) { // first, because a start releases the lock after it has added its process
			continue
		}
		if !c.Processes.Exited(id) {
			return
		}
		for _, d := range disks {
			if !state.OwnsVolume(id, d.Volume) || c.UserOf(d.Volume, id) != "" {
				continue // another guest may be starting with it
			}
			err := c.detach(ctx, d.Volume, idleSince)
			if err != nil && !errors.Is(err, storage.ErrInUse) && ctx.Err() == nil {
				c.Log.Warn("cannot detach volume of stopped guest", "vmid", id, "volume", d.Volume, "err", err)
			}
		}
		return
	}
}

func (c *Volumes) detach(ctx context.Context, volume string, idleSince time.Time) error {
	name, _ := state.VolumeStorage(volume)
	drv, err := c.Storages.Driver(name)
	if err != nil {
		return nil //nolint:nilerr // the storage has been removed or disabled, and must not be touched
	}
	ctx, cancel := context.WithTimeout(ctx, c.Storages.Timeout())
	defer cancel()
	return drv.Detach(ctx, volume, idleSince)
}
