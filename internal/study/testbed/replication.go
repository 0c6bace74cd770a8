package testbed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
)

// SyncInterval is the schedule of the scheduled replication job for a guest on local ZFS.
const SyncInterval = 10 * time.Second

func (g *Guest) job() string { return g.ID.String() + "-0" }

// Replicate gives a guest on a replicated storage a job to its other node, and returns when a sync has just finished.
// With scheduled set, the job then runs every SyncInterval. A synchronous job ignores that, and is in sync on return.
// On other storages it does nothing.
func (b *Testbed) Replicate(ctx context.Context, g *Guest, scheduled bool) error {
	if !g.volume.Replicated {
		return nil
	}
	from, to, err := b.MigrationNodes(ctx, g)
	if err != nil {
		return err
	}
	c := b.API(from)
	before, err := findJob(ctx, c, g)
	if g.volume.Synchronous {
		if errors.Is(err, model.ErrNotFound) {
			err = c.AddReplication(ctx, g.job(), map[string]string{"target": to, "mode": "sync"})
		}
		if err != nil {
			return fmt.Errorf("replicate %s to %s: %w", g.Name(), to, err)
		}
		return b.AwaitInSync(ctx, g)
	}
	schedule := "yearly"
	if scheduled {
		schedule = fmt.Sprintf("every %gs", SyncInterval.Seconds())
	}
	if errors.Is(err, model.ErrNotFound) {
		err = c.AddReplication(ctx, g.job(), map[string]string{"target": to, "schedule": schedule})
	} else if err == nil && before.Values["schedule"] != schedule {
		err = c.SetReplication(ctx, g.job(), api.Edit{Set: map[string]string{"schedule": schedule}})
	}
	if err != nil {
		return fmt.Errorf("replicate %s to %s: %w", g.Name(), to, err)
	}
	if !scheduled {
		return b.awaitSync(ctx, g)
	}
	return Await(ctx, "a sync of "+g.Name(), longTimeout, func(ctx context.Context) error {
		job, err := findJob(ctx, c, g)
		if s := job.State; err == nil &&
			(s.Sync == before.State.Sync || s.Source != from || s.Target != to || s.Failures > 0) {
			err = errors.New(cmp.Or(s.Error, job.IdleReason, "it has not finished"))
		}
		return err
	})
}

// AwaitInSync waits until the guest's synchronous replica has every write. On other storages it does nothing.
func (b *Testbed) AwaitInSync(ctx context.Context, g *Guest) error {
	if !g.volume.Synchronous {
		return nil
	}
	return b.awaitSync(ctx, g)
}

// awaitSync repeats Sync until it succeeds. After a migration or failover, a job refuses to run until its direction has
// been reversed.
func (b *Testbed) awaitSync(ctx context.Context, g *Guest) error {
	return Await(ctx, "a sync of "+g.Name(), longTimeout, func(ctx context.Context) error {
		_, err := b.Sync(ctx, g)
		return err
	})
}

// Sync runs the guest's replication job now, and returns how long that took.
func (b *Testbed) Sync(ctx context.Context, g *Guest) (time.Duration, error) {
	node, err := b.Owner(ctx, g)
	if err != nil {
		return 0, err
	}
	return b.TimeTask(ctx, node, FastPoll, func(c *client.Client) (string, error) {
		return c.RunReplication(ctx, node, g.job())
	})
}

func findJob(ctx context.Context, c *client.Client, g *Guest) (api.Replication, error) {
	all, err := c.Replications(ctx)
	if i := slices.IndexFunc(all, func(j api.Replication) bool { return j.ID == g.job() }); i >= 0 {
		return all[i], nil
	}
	return api.Replication{}, cmp.Or(err, model.Errorf(model.ErrNotFound, "replication job %s does not exist", g.job()))
}

// removeJobs requests the removal of a guest's jobs and replicas, and returns nil once there are none.
func (b *Testbed) removeJobs(ctx context.Context, id model.VMID) error {
	all, err := b.anyAPI().Replications(ctx)
	for _, j := range all {
		if j.Guest != id {
			continue
		}
		if j.Values["remove_job"] == "" {
			err = b.anyAPI().RemoveReplication(ctx, j.ID, false, false)
		}
		return cmp.Or(err, fmt.Errorf("replication job %s is being removed", j.ID))
	}
	return err
}
