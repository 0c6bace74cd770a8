package update

import (
	"context"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

type replications = api.Replications

// oneJob fakes the replication service of a cluster with one job.
type oneJob struct {
	replications
	job  api.Replication
	runs int
}

func (r *oneJob) Replications(context.Context) ([]api.Replication, string, error) {
	return []api.Replication{r.job}, "", nil
}

func (r *oneJob) RunReplication(context.Context, string) (string, error) {
	r.runs++
	return "", nil
}

func TestOutdatedReplicaDelaysNodeUpdate(t *testing.T) {
	synchronous := func(status string) model.ReplicationState {
		return model.ReplicationState{Source: "n1", Synchronous: model.SyncState{Status: status}}
	}
	for name, tt := range map[string]struct {
		state      model.ReplicationState
		idleReason string
		waits      bool
		runs       int
	}{
		"current":        {state: model.ReplicationState{Source: "n1", Sync: 1}},
		"never synced":   {state: model.ReplicationState{Source: "n1"}, waits: true, runs: 1},
		"failed":         {state: model.ReplicationState{Source: "n1", Sync: 1, Failures: 1}, waits: true, runs: 1},
		"migrated since": {state: model.ReplicationState{Source: "n2", Sync: 1}, waits: true, runs: 1},
		"in sync":        {state: synchronous(model.SyncInSync)},
		"stale":          {state: synchronous(model.SyncStale), waits: true},
		"syncing":        {state: synchronous(model.SyncSyncing), waits: true},
		"stopped guest":  {state: synchronous(model.SyncStale), idleReason: "guest 100 is stopped"},
	} {
		jobs := &oneJob{job: api.Replication{ID: "100-0", Source: "n1", State: tt.state, IdleReason: tt.idleReason}}
		n := &Node{d: NodeDeps{Node: "n1", Replications: jobs}, retried: map[string]time.Time{}}
		if n.replicaObstacle(t.Context(), false); jobs.runs > 0 {
			t.Errorf("%s: a plan has started the job", name)
		}
		reason := n.replicaObstacle(t.Context(), true)
		if strings.Contains(reason, "job 100-0 is not current") != tt.waits || jobs.runs != tt.runs {
			t.Errorf("%s: the obstacle is %q, and the job was started %d times", name, reason, jobs.runs)
		}
	}
}
