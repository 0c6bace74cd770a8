package study

import (
	"context"
	"fmt"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab/guest"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/study/testbed"
)

// cloneID is the ID of the clone that the storage benchmark creates in the lab.
const cloneID model.VMID = 199

// io has the guest benchmark its disk, and records what that costs the cluster, including the sync of a replica.
func (r *runner) io(ctx context.Context) error {
	if r.experiment.Container {
		return r.containerIO(ctx)
	}
	g, err := r.guest(ctx)
	if err != nil {
		return err
	}
	if err := r.testbed.Replicate(ctx, g, false); err != nil {
		return err
	}
	return r.repeat(ctx, func(t *result.Trial) error {
		if err := r.testbed.AwaitInSync(ctx, g); err != nil {
			return err
		}
		before, err := r.testbed.Cost(ctx, g)
		if err != nil {
			return err
		}
		speed, err := r.testbed.DiskSpeed(ctx, g)
		if err != nil {
			return err
		}
		for metric, value := range diskValues(speed) {
			t.Set(metric, value)
		}
		if g.Storage().Scheduled() {
			took, err := r.testbed.Sync(ctx, g)
			if err != nil {
				return fmt.Errorf("sync the guest's writes: %w", err)
			}
			t.Set(result.SyncS, took.Seconds())
		}
		after, err := r.testbed.Cost(ctx, g)
		if err != nil {
			return err
		}
		t.Set(result.NodesCPUS, (after.NodesCPU - before.NodesCPU).Seconds())
		if after.Detailed {
			t.Set(result.NetworkMiB, mib(after.SentBytes-before.SentBytes))
			t.Set(result.DaemonCPUS, (after.DaemonCPU - before.DaemonCPU).Seconds())
			t.Set(result.DaemonMiB, mib(after.DaemonBytes))
		}
		if !r.experiment.Snapshots {
			return nil
		}
		return r.snapshotAndClone(ctx, g, t)
	})
}

func diskValues(s guest.DiskSpeed) map[string]float64 {
	return map[string]float64{
		result.SyncWriteMS: s.SyncWriteMS, result.SyncWriteP99MS: s.SyncWriteP99MS, result.RandomReadMS: s.RandomReadMS,
		result.WriteMiBPS: s.WriteMiBPS, result.ReadMiBPS: s.ReadMiBPS,
	}
}

func (r *runner) snapshotAndClone(ctx context.Context, g *testbed.Guest, t *result.Trial) error {
	const snapshot = "study"
	node, err := r.testbed.Owner(ctx, g)
	if err != nil {
		return err
	}
	for _, step := range []struct {
		what, metric string
		begin        func(*client.Client) (string, error)
	}{
		{"create a snapshot", result.SnapshotS, func(c *client.Client) (string, error) {
			return c.CreateSnapshot(ctx, node, g.ID, api.SnapshotRequest{Name: snapshot})
		}},
		{"clone the guest", result.CloneS, func(c *client.Client) (string, error) {
			return c.CloneGuest(ctx, node, g.ID, api.CloneRequest{NewID: cloneID, Snapshot: snapshot})
		}},
		{"remove the clone", "", func(c *client.Client) (string, error) {
			return c.DestroyGuest(ctx, node, cloneID, false, false)
		}},
		{"remove the snapshot", "", func(c *client.Client) (string, error) {
			return c.DeleteSnapshot(ctx, node, g.ID, snapshot, false)
		}},
	} {
		took, err := r.testbed.TimeTask(ctx, node, testbed.FastPoll, step.begin)
		if err != nil {
			return fmt.Errorf("%s: %w", step.what, err)
		}
		if step.metric != "" {
			t.Set(step.metric, took.Seconds())
		}
	}
	return nil
}
