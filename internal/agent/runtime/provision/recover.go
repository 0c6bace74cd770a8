package provision

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/agent/node/journal"
	"sauh.dev/sauh/internal/core/model"
)

// recoverInterval is how often the journals of unfinished tasks are checked, and maxRecoverPause the longest delay
// before a failed recovery is retried.
const (
	recoverInterval = 2 * time.Second
	maxRecoverPause = time.Minute
)

func (c *Creator) destroys() journal.Journal[destroyRecord] {
	return journal.Journal[destroyRecord]{Dir: c.DestroyDir}
}

func (c *Creator) newVolumes() journal.Journal[*newVolumesRecord] {
	return journal.Journal[*newVolumesRecord]{Dir: c.NewVolumesDir}
}

// RecoverInterrupted completes this node's interrupted destroy tasks, and deletes the volumes of its interrupted
// creations, until ctx is done.
func (o *Provisioner) RecoverInterrupted(ctx context.Context) {
	c := o.Creator
	journal.Replay(ctx, journal.Policy{
		Interval: recoverInterval, MaxBackoff: maxRecoverPause,
		Log: c.Log, Warning: "cannot recover from an interrupted task yet",
	}, func() []journal.Job {
		return append(c.destroys().Jobs(o.resumeDestroy), c.newVolumes().Jobs(o.recoverNewVolumes)...)
	})
}

func (o *Provisioner) canRecover(id model.VMID) bool { return o.Quorate() && !o.Tasks.Locks.IsHeld(id) }
