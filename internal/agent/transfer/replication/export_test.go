package replication

import (
	"context"
	"net/http"
	"sync"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// These give the package's external tests, which use the agenttest fixture, access to its internals.

var StateAfterFailure = stateAfterFailure

type ReplicaRequest = replicaRequest

type ReplicaTarget = replicaTarget

func (t *replicaTarget) Call(ctx context.Context, request func(context.Context) error) error {
	return t.call(ctx, request)
}

func (r *Scheduler) Claim(job pveconf.Replication) (func(), error) { return r.claim(job) }

func (r *Scheduler) ClaimWithProgress(ctx context.Context, job pveconf.Replication) (func(), error) {
	return r.claimWithProgress(ctx, job, maxConcurrentSyncs)
}

func (r *Scheduler) WithProgressRecorder(ctx context.Context, id model.VMID) context.Context {
	return r.withProgressRecorder(ctx, id)
}

func (r *Replicas) Held() *map[model.VMID]holder { return &r.held }

func (r *Replicas) Hold(ctx context.Context, id model.VMID, seize bool, end func()) (func(), error) {
	return r.hold(ctx, id, seize, end)
}

func (r *Replicas) Lineages(ctx context.Context, peer string, q replicaRequest) (map[string]storage.Lineage, error) {
	return r.lineages(ctx, peer, q)
}

func (r *Replicas) Mu() *sync.Mutex { return &r.mu }

func (r *Replicas) Receive(w http.ResponseWriter, req *http.Request, peer string) error {
	return r.receive(w, req, peer)
}

func (r *Replicas) Prune(ctx context.Context, peer string, q replicaRequest) (struct{}, error) {
	return r.prune(ctx, peer, q)
}

func (r *Scheduler) IdleReason(job pveconf.Replication) string { return r.idleReason(job) }

func (r *Scheduler) StartIfDue(ctx context.Context, job pveconf.Replication) { r.startIfDue(ctx, job) }

func (r *Scheduler) Wg() *sync.WaitGroup { return &r.wg }
