package demotest

import (
	"cmp"
	"context"
	"fmt"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

type replications = api.Replications // embedded under another name than that of its method

// jobs replaces what needs the data path of a running guest.
type jobs struct {
	replications
	n *Node
}

func (j jobs) Replications(ctx context.Context) ([]api.Replication, string, error) {
	all, digest, err := j.replications.Replications(ctx)
	if shown := j.n.jobs.Load(); shown != nil {
		all = append(all, *shown...)
	}
	return all, digest, cmp.Or(err, j.n.failure("Replications.Replications"))
}

func (j jobs) VerifyReplication(ctx context.Context, id string) (string, error) {
	return j.n.task(ctx, "replicaverify", "Replications.VerifyReplication", "%s", id)
}

// ShowJobs lists these jobs after the real ones.
func (n *Node) ShowJobs(jobs ...api.Replication) { n.jobs.Store(&jobs) }

// SynchronousJobs are jobs from n1 to n2: 110-0 is in sync, 111-0 is syncing, 112-0 has failed and paused its guest,
// and 113-0 is stale while its guest is stopped.
func SynchronousJobs() []api.Replication {
	job := func(guest model.VMID, status string) api.Replication {
		return api.Replication{
			ID: guest.String() + "-0", Guest: guest, Source: "n1", Target: "n2",
			Values: map[string]string{"mode": "sync"}, Running: status == model.SyncSyncing,
			State: model.ReplicationState{
				Source: "n1", Target: "n2", Try: 1200, Sync: 900,
				Synchronous: model.SyncState{Status: status, Since: 900},
			},
		}
	}
	paused, stopped := job(112, model.SyncStale), job(113, model.SyncStale)
	paused.Values["strict"], paused.State.Synchronous.Paused = "1", true
	paused.State.Failures, paused.State.Error = 1, "node n2 is not responding"
	stopped.IdleReason = "guest 113 is stopped"
	return []api.Replication{job(110, model.SyncInSync), job(111, model.SyncSyncing), paused, stopped}
}

// AddReplication gives guests 100 and 101 a disk on tank, and guest 100 the job 100-0 to n2, whose last run has failed.
// Guest 100 once failed over from n3, whose disk was kept; 101 did too, and n3 has not returned since.
func (n *Node) AddReplication() {
	n.T.Helper()
	for id, name := range map[model.VMID]string{100: "web", 101: "db"} {
		n.AddFile(fmt.Sprintf("tank/images/%d/vm-%[1]d-disk-0.raw", id), 1<<20)
		n.Put(model.GuestConfigKey("n1", id),
			fmt.Sprintf("name: %s\nvirtio0: tank:%d/vm-%[2]d-disk-0.raw,size=1M\n", name, id))
	}
	n.Put(state.ReplicationCfgKey, "local: 100-0\n\ttarget n2\n\tschedule */5\n\trate 2.5\n\tcomment at night\n")
	n.Put(model.ReplicationPrefix+"100-0", string(state.MustJSON(model.ReplicationState{
		Source: "n1", Target: "n2", Try: 1200, Sync: 900, Seconds: 1.5, Bytes: 4096, Failures: 1,
		Error: "node n2 is not responding",
	})))
	f := model.Failover{
		To: "n1", At: 1200, Job: "100-0", Volumes: []string{"tank:vm-100-disk-0"}, Sync: 1190, Lost: 8.25,
	}
	n.Put(model.FailoverKey(101, "n3"), string(state.MustJSON(f)))
	f.Snapshot, f.Settled = "rep_100-0_1190000", true
	f.Kept = []model.KeptDisk{{Volume: "tank:vm-100-lost-1200-disk-0", Of: "tank:vm-100-disk-0", Bytes: 4 << 20}}
	n.Put(model.FailoverKey(100, "n3"), string(state.MustJSON(f)))
}
